"""Operations on hosts and on the cluster as a whole."""
