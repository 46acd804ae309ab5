"""Make RSA keys for tests in a millisecond instead of a tenth of a second.

Finding two primes is the slow part, so each key is another pair from a growing list of primes. All keys differ, but
anyone who has two of them can factor both. Booted machines and tests that start a new interpreter use real keys.
"""

from __future__ import annotations

import math
import mmap
import threading

from cryptography.hazmat.primitives.asymmetric import rsa

_EXPONENT = 65537
_BITS = 2048
_generate_real_key = rsa.generate_private_key
_primes: list[int] = []
#: The number of keys so far. Forks share it, so that two runs of a command do not make the same key.
_count = memoryview(mmap.mmap(-1, 8)).cast("Q")
_lock = threading.RLock()


def install() -> None:
    """Make this process, and its forks, use such keys for the size that kops uses."""
    rsa.generate_private_key = _generate_key


def reserve(keys: int) -> None:
    """Find enough primes for this many further keys."""
    with _lock:
        while math.comb(len(_primes), 2) < _count[0] + keys:
            numbers = _generate_real_key(_EXPONENT, _BITS).private_numbers()
            _primes.extend((numbers.p, numbers.q))


def _generate_key(public_exponent: int, key_size: int) -> rsa.RSAPrivateKey:
    if (public_exponent, key_size) != (_EXPONENT, _BITS):
        return _generate_real_key(public_exponent, key_size)
    with _lock:
        number = _count[0]
        _count[0] = number + 1
        reserve(0)
    # The pairs are numbered in the order (1, 0), (2, 0), (2, 1), (3, 0) and so on.
    first = (1 + math.isqrt(1 + 8 * number)) // 2
    p = _primes[first]
    q = _primes[number - math.comb(first, 2)]
    d = pow(_EXPONENT, -1, math.lcm(p - 1, q - 1))
    public = rsa.RSAPublicNumbers(_EXPONENT, p * q)
    numbers = rsa.RSAPrivateNumbers(p, q, d, d % (p - 1), d % (q - 1), pow(q, -1, p), public)
    return numbers.private_key(unsafe_skip_rsa_key_validation=True)
