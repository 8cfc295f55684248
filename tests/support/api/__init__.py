"""What the tests of the API, its views and its server share."""
