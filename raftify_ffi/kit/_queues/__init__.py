"""Job queues and timers."""
