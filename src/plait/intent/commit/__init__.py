"""Writing changes to the store: read, plan, commit; records and claims of each object; free numbers."""
