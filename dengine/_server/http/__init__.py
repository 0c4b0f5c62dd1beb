"""The Python handlers of the application port and the health port."""
