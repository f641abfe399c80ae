"""What a running command sees besides its state and its arguments, such as `self.raft`."""
