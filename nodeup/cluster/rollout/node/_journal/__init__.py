"""The journal of a trial, and the step that follows from it."""
