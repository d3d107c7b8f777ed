"""Operations on the objects of a project."""
