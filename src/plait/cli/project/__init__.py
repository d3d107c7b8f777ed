"""Commands for a project's objects that need this machine or a terminal: files, plugs and questions."""
