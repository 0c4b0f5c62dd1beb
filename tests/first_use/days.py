import datetime

import dengine

DAY = datetime.date(2021, 7, 29)


class Days(dengine.Machine):
    def __init__(self):
        self.days = {}

    @dengine.command
    def note(self, key: str) -> int:
        self.days[key] = DAY
        return 1
