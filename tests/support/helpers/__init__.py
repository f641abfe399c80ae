"""The helpers of test files that have a part in more than one of `unit/`, `cluster/` and `system/`, by area."""
