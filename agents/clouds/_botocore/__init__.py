"""Run botocore with this project's settings, proxy and trust rules."""
