"""Operations that answer questions about the network."""
