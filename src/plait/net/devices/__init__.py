"""Network devices and namespaces."""
