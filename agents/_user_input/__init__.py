"""Rules for values that users type and that a literal reading would get wrong: paths and retention periods."""
