"""The kinds of objects. Reader, export and schema follow their fields, mostly in `plait.fields`."""
