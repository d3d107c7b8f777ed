"""Operations that run for a caller of the API, each with its own view of the store."""
