"""Lets programs on asyncio, and programs without an event loop, use the parts that run on trio."""
