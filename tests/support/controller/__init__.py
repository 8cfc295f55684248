"""What the tests of the control loop share."""
