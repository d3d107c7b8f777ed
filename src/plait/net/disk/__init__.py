"""Files and folders of this host."""
