"""Other programs, and processes that outlive the agent."""
