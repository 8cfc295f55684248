"""What the tests of the DNS server share."""
