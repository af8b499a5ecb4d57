"""The Dockerfile in the root, as Compose builds it for a user who has only Docker. `testbed.sh dockerfile` builds the base image."""

import pytest

from .cluster import docker
from .host import ROOT, Checkout, connected, official_images, use_plain_compose


def settings_of(dockerfile):
    last_stage = (ROOT / dockerfile).read_text().split("FROM scratch\n")[1]
    return [line for line in last_stage.splitlines() if line and not line.startswith(("#", "COPY"))]


def test_both_dockerfiles_give_the_image_the_same_settings():
    assert settings_of("Dockerfile") == settings_of("deploy/Dockerfile")


@pytest.mark.timed
@pytest.mark.timeout(3600)
def test_a_user_without_rust_gets_a_cluster(tmp_path):
    checkout = Checkout(tmp_path)
    docker("rmi", "tidegate:cluster", check=False)
    with official_images("rust:1-bookworm", "eclipse-mosquitto:2"):
        use_plain_compose(checkout)
        assert ": ok" in checkout.run("docker run --rm --network none tidegate:cluster check")
        # The engine has this build in its cache.
        with checkout.removing_the_cluster():
            checkout.run('COMPOSE="$COMPOSE_2" ./scripts/compose.sh up')
            with connected([18881, 18882, 18883], checkout.path / "target/compose/secrets/ca.crt"):
                checkout.run("./scripts/compose.sh exec -T lb-1 /tidegate ban 203.0.113.0/24 --for 1m")
                assert "203.0.113.0/24" in checkout.run("docker cp tidegate-cluster_lb-1_1:/var/lib/tidegate/lb-1.orders.json - | tar -xO")
