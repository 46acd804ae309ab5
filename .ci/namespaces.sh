#!/usr/bin/env bash
# Functions for .ci/run that find the network namespaces that tests have left behind. Source this file.

# list_test_namespaces: print the namespaces that have the prefix of tests/machines/harness/network.py.
list_test_namespaces() {
  ip netns list | awk '/^na-/ {print $1}' | sort
}

# check_no_namespace_leaked EARLIER: fail if a namespace exists that is not in this output of list_test_namespaces.
check_no_namespace_leaked() {
  local leaked
  leaked=$(comm -13 <(echo "$1") <(list_test_namespaces))
  [ -n "$leaked" ] || return 0
  printf 'FAILED: the tests did not delete these network namespaces:\n%s\n' "$leaked"
  return 1
}
