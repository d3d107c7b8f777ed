"""Planning the change from actual to desired objects: the difference, its order, and its commits."""
