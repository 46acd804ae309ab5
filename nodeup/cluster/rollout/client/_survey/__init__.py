"""What a plan needs to know about the running cluster. The public module `survey` collects it."""
