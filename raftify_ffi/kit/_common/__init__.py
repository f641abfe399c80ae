"""Code that several of the kit's features share."""
