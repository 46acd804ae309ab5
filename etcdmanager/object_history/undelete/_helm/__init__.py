"""Recognize Helm's releases, and keep them consistent."""
