"""The columns of the table: one module for each operation."""
