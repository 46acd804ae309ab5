"""Recognize and unpack the files of other backup tools."""
