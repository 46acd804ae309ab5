"""The connection and the credentials of an API client."""
