"""Has pydantic check the constraints that a type declares, without the validators of the application."""
