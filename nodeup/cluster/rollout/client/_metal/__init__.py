"""Get the configurations of a bare-metal cluster, which kops does not store. Start with `groups`."""
