"""The Dockerfile in the root, as scripts/compose.sh uses it for a user without Rust. `testbed.sh dockerfile` builds the base image."""

import pytest

from .host import ROOT, Checkout, connected


def settings_of(dockerfile):
    last_stage = (ROOT / dockerfile).read_text().split("FROM scratch\n")[1]
    return [line for line in last_stage.splitlines() if line and not line.startswith(("#", "COPY"))]


def test_both_dockerfiles_give_the_image_the_same_settings():
    assert settings_of("Dockerfile") == settings_of("deploy/Dockerfile")


@pytest.mark.timed
@pytest.mark.timeout(3600)
def test_a_user_without_rust_gets_a_cluster(tmp_path):
    checkout = Checkout(tmp_path)
    checkout.run("mkdir no-rust && ln -s /bin/false no-rust/cargo && ln -s /bin/false no-rust/rustc")
    with checkout.removing_the_cluster():
        assert "from source" in checkout.run('PATH="$PWD/no-rust:$PATH" RUST_IMAGE=tidegate-test-rust ./scripts/compose.sh up')
        with connected([18881, 18882, 18883], tmp_path / "target/compose/secrets/ca.crt"):
            checkout.run("./scripts/compose.sh exec -T lb-1 /tidegate ban 203.0.113.0/24 --for 1m")
            assert "203.0.113.0/24" in checkout.run("docker cp tidegate-cluster_lb-1_1:/var/lib/tidegate/lb-1.orders.json - | tar -xO")
    assert ": ok" in checkout.run("docker run --rm --network none tidegate:cluster check")
