"""The parts of long/test_rehearsal.py. docs/internals/rehearsal.md describes it."""
