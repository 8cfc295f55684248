"""Claims whose backends have host names, and a status that has them."""

from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend
from pyminuteman.vips.policy import Judgement
from pyminuteman.vips.resolution import Reach
from pyminuteman.vips.table.desired import DesiredTable
from tests.api.double import ME, OTHER, WEB, observation

HERE, MOVED = Backend("10.0.0.7", 80, name="app.test"), Backend("10.0.0.8", 80, name="app.test")


def claim(node, *backends):
    return Claim(VIP(WEB, backends), "files", str(node))


def seen(*claims, **more):
    table = DesiredTable()
    table.replace(claims)
    desired = table.refresh(lambda _host: Reach.UP)
    return observation(judgement=Judgement(claims), desired=desired, written=dict.fromkeys((ME, OTHER), b"files"), **more)
