"""What the stores for buckets share: clients, uploads in chunks, and listings."""
