"""When checks run, and how.

- ``target_state`` is what a monitor knows of one check, and ``changes`` tells a subscriber of it.
- ``timetable`` says when a check is due. ``turns`` shares the places among ``owners``. ``lateness`` counts the delays.
- ``runner`` starts it. ``connections`` hands it to C if it only connects, and otherwise ``attempts`` runs it.
"""
