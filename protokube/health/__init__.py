"""Publish this node's problems as Node conditions and Events, in the conventions of node-problem-detector."""
