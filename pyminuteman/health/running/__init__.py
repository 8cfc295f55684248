"""When checks run, and how.

- ``target_state`` is what a monitor knows of one check, and ``changes`` tells a subscriber of it.
- ``timetable`` says when a check is due. ``turns`` shares the places among ``owners``. ``lateness`` counts the delays.
- ``connections`` hands it to C if it needs only plain TCP, and ``outcomes`` reads what C says of it.
- Otherwise ``runner`` starts it, and ``attempts`` runs it.
"""
