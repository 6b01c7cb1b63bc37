"""Both sides of an invitation, connected without a network."""

import base64
import itertools

import pytest
from msgspec.structs import replace

from ledger.codec import decode, encode
from ledger.errors import BadSignature, ConfigError, PeerError
from ledger.genesis import chain_id_of
from ledgerd.carrier.installation.creation import create_carrier
from ledgerd.carrier.installation.directory import Carrier, CarrierSettings, ChainKeys
from ledgerd.carrier.installation.invitations import storage
from ledgerd.carrier.installation.invitations.code import Code
from ledgerd.carrier.installation.invitations.guest import Joiner
from ledgerd.carrier.installation.invitations.inviter import Inviter
from ledgerd.carrier.installation.invitations.messages import Reply, Request
from ledgerd.setup.founding import DEFAULT_PARAMETERS

NOW_MS = 1_800_000_000_000
EXPIRES_MS = NOW_MS + 1_000


class Interrupted(Exception):
    pass


class World:
    """Alpha, who invites, and the messages that reach it."""

    def __init__(self, folder):
        self.folder, self.now_ms, self.wire = folder, NOW_MS, []
        self.alpha = self.carrier("alpha")
        self.inviter = Inviter(self.alpha)

    def carrier(self, name, *, folder="", dial_out=False):
        settings = CarrierSettings(name=name, endpoint="" if dial_out else f"wss://{name}.example:9090")
        return create_carrier(self.folder / (folder or name), settings)

    def invite(self, *names, shared=""):
        invitation = self.inviter.find_open(names, shared, self.now_ms) or self.inviter.invite_to_new_chain(
            names, shared_name=shared, expires_ms=self.now_ms + 1_000, parameters=DEFAULT_PARAMETERS
        )
        return invitation, *(self.inviter.code_of(invitation, guest) for guest in invitation.guests)

    def ask(self, code, request):
        self.wire.append(encode(request))
        self.wire.append(encode(self.inviter.answer(decode(self.wire[-1], Request), self.now_ms)))
        return decode(self.wire[-1], Reply)

    def present(self, carrier, code):
        joiner = Joiner(carrier, code, self.ask)
        joiner.poll()
        return joiner

    def confirm(self, invitation):
        return self.inviter.confirm(self.inviter.refresh(invitation), self.now_ms)

    def pair(self, guest):
        invitation, code = self.invite(guest.name)
        joiner = self.present(guest, code)
        self.confirm(invitation)
        joiner.accept()
        joiner.poll()
        return self.alpha.chain(self.inviter.refresh(invitation).chain), joiner.chain


@pytest.fixture
def world(tmp_path):
    return World(tmp_path)


def assert_same_chain(*chains):
    assert len({chain_id_of(chain.read_genesis()) for chain in chains}) == 1
    members = {member.member_id: member for member in chains[0].read_genesis().members}
    assert set(members) == {chain.carrier.name for chain in chains}
    for chain in chains:
        keys = ChainKeys.read(chain.path)
        own = [keys.node.public_key, keys.submit.public_key, chain.carrier.read_govern_public_key()]
        assert own == [key.public_key for key in members[chain.carrier.name].keys]


def secrets_in(carrier):
    """Return every private key, secret and token in a directory, in the encodings in which it could leak."""
    found = [carrier.admin_token.read_bytes().strip()]
    for file in carrier.path.rglob("*"):
        if file.name == "secret":
            found += [file.read_bytes().strip(), bytes.fromhex(file.read_text())]
        elif file.is_file() and b"PRIVATE KEY" in file.read_bytes():
            lines = file.read_bytes().splitlines()
            found += [lines[2], base64.b64decode(b"".join(lines[1:-1]))[36:68]]
    return found


def test_a_private_chain_needs_both_confirmations_and_no_private_key_travels(world):
    beta = world.carrier("beta", dial_out=True)
    world.alpha.govern_key.unlink()
    invitation, code = world.invite("beta")
    joiner = world.present(beta, code)
    assert joiner.offer.fingerprint == world.confirm(invitation).offer.fingerprint
    joiner.poll()
    assert world.alpha.chains() == beta.chains() == []
    joiner.accept()
    joiner.poll()
    ours, theirs = world.alpha.chain("beta"), beta.chain("alpha")
    assert_same_chain(ours, theirs)
    assert (ours.read_settings().peers, theirs.read_settings().peers) == ([], ["wss://alpha.example:9090"])
    secrets = [*secrets_in(world.alpha), *secrets_in(beta)]
    assert len(secrets) > 20
    assert [secret for secret in secrets if secret in b"".join(world.wire)] == []


def test_an_intercepted_code_gives_nothing_and_both_carriers_notice(world):
    invitation, code = world.invite("beta")
    impostor = world.present(world.carrier("beta", folder="impostor"), code)
    impostor.accept()
    impostor.poll()
    with pytest.raises(ConfigError, match=r"already been used.*intercepted"):
        world.present(world.carrier("beta"), code)
    assert world.inviter.refresh(invitation).guests[0].is_contested
    world.inviter.decline(invitation)
    world.confirm(invitation)
    with pytest.raises(ConfigError, match="declined or cancelled"):
        impostor.poll()
    assert (impostor.chain, world.alpha.chains()) == (None, [])


def test_a_replaced_code_shows_as_different_fingerprints(world):
    invitation, code = world.invite("beta")
    middle = World(world.folder / "middle")
    world.present(middle.carrier("beta"), code)
    deceived = middle.present(world.carrier("beta"), middle.invite("beta")[1])
    assert deceived.offer.fingerprint != world.inviter.refresh(invitation).offer.fingerprint


def test_only_the_owner_of_the_keys_can_answer(world):
    invitation, code = world.invite("beta")
    world.present(world.carrier("beta"), code)
    world.confirm(invitation)
    for answer in ("accept", "decline"):
        with pytest.raises(BadSignature):
            world.ask(code, replace(decode(world.wire[0], Request), answer=answer))
    assert (world.inviter.refresh(invitation).outcome, world.alpha.chains()) == ("open", [])


def test_a_used_code_works_only_for_its_first_user(world):
    _, code = world.invite("beta")
    beta = world.carrier("beta")
    _, chain = world.pair(beta)
    with pytest.raises(ConfigError, match="already been used"):
        world.present(world.carrier("beta", folder="again"), code)
    assert decode(world.wire[-1], Reply) == Reply("used")
    assert world.present(beta, code).chain.path == chain.path


@pytest.mark.parametrize("steps", [0, 1, 2])
def test_an_invitation_expires_until_both_have_confirmed(world, steps):
    beta = world.carrier("beta")
    invitation, code = world.invite("beta")
    joiner = Joiner(beta, code, world.ask)
    for step in [joiner.poll, lambda: (joiner.accept(), joiner.poll())][:steps]:
        step()
    world.now_ms = EXPIRES_MS
    world.confirm(invitation)
    with pytest.raises(ConfigError, match="expired"):
        joiner.poll()
    assert world.alpha.chains() == beta.chains() == []
    assert_same_chain(*world.pair(beta))


def test_a_guest_can_finish_an_agreed_invitation_after_it_would_have_expired(world):
    invitation, code = world.invite("beta")
    joiner = world.present(world.carrier("beta"), code)
    joiner.accept()
    joiner.poll()
    world.confirm(invitation)
    world.now_ms = EXPIRES_MS
    joiner.poll()
    assert_same_chain(world.alpha.chain(), joiner.chain)


def test_a_wrong_secret_or_name_does_not_use_up_the_code(world):
    _, code = world.invite("beta")
    beta = world.carrier("beta")
    with pytest.raises(ConfigError, match="does not recognise this invitation"):
        world.present(beta, Code(code.endpoint, code.pin, bytes(16)))
    with pytest.raises(ConfigError, match="is for beta, but you are gamma"):
        world.present(world.carrier("gamma"), code)
    assert world.present(beta, code).offer is not None


def test_a_guest_can_decline(world):
    invitation, code = world.invite("beta")
    world.present(world.carrier("beta"), code).decline()
    assert (world.confirm(invitation).outcome, world.alpha.chains()) == ("declined", [])


@pytest.mark.slow
@pytest.mark.parametrize("inviter_first", [True, False])
def test_an_interruption_before_or_after_any_write_or_message_is_repaired_by_a_retry(
    tmp_path, monkeypatch, inviter_first
):
    left = [0]

    def interruptible(function):
        def run(*arguments):
            for is_done in (False, True):
                result = function(*arguments) if is_done else None
                left[0] -= 1
                if left[0] == 0:
                    raise Interrupted
            return result

        return run

    def attempt(world, beta):
        # As the two commands do, with nothing in memory but the code.
        if not world.alpha.chains():
            world.invitation, world.code = world.invite("beta")
        joiner = world.present(beta, world.code)
        if inviter_first:
            world.confirm(world.invitation)
        if not joiner.has_accepted:
            joiner.accept()
        joiner.poll()
        world.confirm(world.invitation)
        joiner.poll()

    monkeypatch.setattr("os.fsync", lambda _: None)
    monkeypatch.setattr(storage, "replace_file", interruptible(storage.replace_file))
    monkeypatch.setattr(Carrier, "add_chain", interruptible(Carrier.add_chain))
    monkeypatch.setattr(World, "ask", interruptible(World.ask))
    for point in itertools.count(1):
        world = World(tmp_path / str(point))
        beta, left[0] = world.carrier("beta"), point
        try:
            attempt(world, beta)
            break
        except Interrupted:
            attempt(world, beta)
        assert_same_chain(world.alpha.chain(), beta.chain())
    assert point > 24


@pytest.mark.parametrize("change", ["weight", "seats", "keys", "third member", "later"])
def test_an_unfair_or_changing_offer_is_refused(world, change):
    _, code = world.invite("beta")
    _, with_gamma = world.pair(world.carrier("gamma"))

    def ask(code, request):
        offer = world.ask(code, request).offer
        genesis = offer.genesis
        alpha, beta = genesis.members
        genesis = {
            "weight": replace(genesis, members=[replace(alpha, weight=900), beta]),
            "seats": replace(genesis, parameters=replace(genesis.parameters, producer_count=1)),
            "keys": replace(genesis, members=[alpha, replace(beta, keys=beta.keys[:2])]),
            "third member": replace(genesis, members=[alpha, beta, with_gamma.read_genesis().members[1]]),
            "later": replace(genesis, genesis_time_ms=len(world.wire)),
        }[change]
        return Reply("open", replace(offer, genesis=genesis))

    joiner = Joiner(world.carrier("beta"), code, ask)
    if change == "later":
        joiner.poll()
    with pytest.raises(PeerError, match="changed its offer" if change == "later" else "offer is invalid"):
        joiner.poll()


def test_partner_learns_nothing_about_another_private_chain(world):
    with_beta, beta_side = world.pair(world.carrier("beta"))
    world.wire.clear()
    gamma = world.carrier("gamma")
    with_gamma, _ = world.pair(gamma)
    seen = b"".join([*world.wire, *(file.read_bytes() for file in gamma.path.rglob("*") if file.is_file())])
    keys = [ChainKeys.read(chain.path) for chain in (with_beta, beta_side)]
    values = [chain_id_of(with_beta.read_genesis()), *(k.public_key for each in keys for k in (each.node, each.submit))]
    assert [
        text
        for text in (b"beta.", b'"beta"', b"\xa4beta", *values, *(v.hex().encode() for v in values))
        if text in seen
    ] == []
    assert with_gamma.member_secret.read_bytes() != with_beta.member_secret.read_bytes()


def test_a_second_private_chain_with_a_partner_needs_the_first_to_be_closed(world):
    beta = world.carrier("beta")
    first = world.pair(beta)
    with pytest.raises(ConfigError, match="already have a private chain with alpha"):
        world.pair(beta)
    for chain in first:
        chain.data.mkdir()
        (chain.data / "closed").touch()
    successors = world.pair(beta)
    assert [chain.name for chain in successors] == ["beta-2", "alpha-2"]
    assert_same_chain(*successors)


def test_a_shared_chain_is_founded_when_all_have_confirmed_and_can_admit_another(world):
    invitation, *codes = world.invite("beta", "gamma", shared="hub")
    beta = world.present(world.carrier("beta"), codes[0])
    assert beta.offer is None
    gamma = world.present(world.carrier("gamma", dial_out=True), codes[1])
    beta.poll()
    assert beta.offer.fingerprint == gamma.offer.fingerprint == world.confirm(invitation).offer.fingerprint
    for joiner in (beta, gamma):
        assert world.alpha.chains() == []
        joiner.accept()
        joiner.poll()
    beta.poll()
    hub = world.alpha.chain("hub")
    assert_same_chain(hub, beta.chain, gamma.chain)

    invitation = world.inviter.invite_to_chain("delta", hub, members=["alpha", "beta", "gamma"], expires_ms=EXPIRES_MS)
    delta = world.present(world.carrier("delta"), world.inviter.code_of(invitation, invitation.guests[0]))
    delta.accept()
    world.confirm(invitation)
    delta.poll()
    assert (delta.chain, delta.offer.others("delta")) == (None, ["alpha", "beta", "gamma"])
    world.inviter.mark_proposed(invitation)
    delta.poll()
    settings = delta.chain.read_settings()
    assert (settings.shared, settings.await_admission, delta.chain.read_genesis()) == (True, True, hub.read_genesis())
    assert settings.peers == ["wss://alpha.example:9090", "wss://beta.example:9090"]


def test_a_carrier_that_only_dials_out_cannot_invite(world):
    with pytest.raises(ConfigError, match="without an endpoint cannot send invitations"):
        Inviter(world.carrier("beta", dial_out=True)).invite_to_new_chain(
            ["alpha"], expires_ms=EXPIRES_MS, parameters=DEFAULT_PARAMETERS
        )
