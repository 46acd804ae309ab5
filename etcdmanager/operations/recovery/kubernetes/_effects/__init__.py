"""Predict what a restore keeps and what it cannot undo, and decide what works afterwards."""
