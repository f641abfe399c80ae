"""Records and opens the data and the interfaces of earlier releases."""
