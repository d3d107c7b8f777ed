"""Access to the API: tokens, rates, and the audit log."""
