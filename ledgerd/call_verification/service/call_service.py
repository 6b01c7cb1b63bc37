"""The call service of a node: announces and verifies calls, finds users and detects fraud.

Source: docs/adr/0040.
"""

import asyncio
from contextlib import AsyncExitStack
from typing import Final

from ledger.crypto import PrivateKey, hash_of
from ledger.genesis import Role
from ledgerd.base.runtime.failed_jobs import FailedJobs
from ledgerd.base.runtime.keyfile import ReloadableFile
from ledgerd.base.runtime.logs import get_log, run_in_background
from ledgerd.base.runtime.ticks import repeat
from ledgerd.call_verification.alarms import Alarm
from ledgerd.call_verification.fraud.countries import region_country_code
from ledgerd.call_verification.revoked_certificates import read_revocations
from ledgerd.call_verification.service.call_messenger import CallMessenger
from ledgerd.call_verification.service.call_options import CallOptions
from ledgerd.call_verification.service.call_results import CallFigures
from ledgerd.call_verification.service.call_verification import CallVerification
from ledgerd.call_verification.service.certificate_keys import CertificateSigningKeys
from ledgerd.call_verification.service.fraud_monitor import FraudMonitor
from ledgerd.call_verification.service.node_view import NodeActions, NodeView
from ledgerd.call_verification.service.number_lookup import NumberingCache
from ledgerd.call_verification.service.number_status_sources import use_number_status_source
from ledgerd.call_verification.service.registration_file import RegistrationFile
from ledgerd.call_verification.service.rpc import LocalObjects, RpcObjects
from ledgerd.call_verification.service.user_registrations import UserRegistrations
from ledgerd.records.sensitive_calls import parse_sensitive
from ledgerd.setup.config.reloading import watch_file
from p2p.messages import decode_message
from p2p.peer_scores import PeerId

REPORT_S: Final = 1.0


class CallService:
    """Announces and verifies calls, finds users and watches for fraud.

    Attributes:
        view: what this service knows of its node, such as its key and the chain's state.
        messenger: exchanges messages with other nodes' call services.
        verification: answers the carrier's proxies.
        users: registers users, and finds where they are registered.
        objects: the objects whose methods the node may call.
    """

    def __init__(self, chain_id: bytes, key: PrivateKey, node: RpcObjects) -> None:
        """key: the node key. node: calls the methods of the node's ``NodeActions``."""
        self._node = node
        self.view = view = NodeView(chain_id, key, node)

        def member_id() -> str | None:
            return view.member_id

        self.failed_jobs = FailedJobs()
        self.messenger = messenger = CallMessenger(view)
        numbering = NumberingCache(lambda: view.state)
        keys = CertificateSigningKeys(member_id, lambda key_id: view.state.key_with_role(key_id, Role.SUBMIT))
        self.users = users = UserRegistrations(member_id, numbering, keys, chain_id, messenger)
        self.verification = CallVerification(
            messenger,
            member_id,
            numbering,
            locate_user=users.find_known,
            raise_alarm=self._raise_alarm,
            on_arrival=users.on_call_arrived,
            subscriptions=users.subscriptions,
        )
        users.subscriptions.decisions.send = lambda message: messenger.send(member_id() or "", message)
        messenger.on_message = self.verification.on_message
        messenger.on_registration = users.receive
        messenger.on_questions = self.verification.responder.receive
        messenger.on_published = lambda member, raw: node.notify(NodeActions.pass_notice, member, raw)
        messenger.on_node_lost = self.verification.announcements.extend_expiry
        messenger.on_node_restarted = self._on_node_restarted
        self.objects = LocalObjects(self, view, users, users.subscriptions)

    def _raise_alarm(self, alarm: Alarm) -> None:
        self._node.notify(NodeActions.raise_alarm, alarm)

    def _on_node_restarted(self, sender: str) -> None:
        self.verification.on_node_restarted(sender)
        self.users.resend_if_own_member(sender)

    # -- for the node ------------------------------------------------------------------------------------------------

    def peer_up(self, peer_id: PeerId, host: str) -> None:
        """Record that the node has a new connection to a peer at ``host``."""
        if self.view.connections is not None:
            self.view.connections.peer_up(peer_id, host)
        self.messenger.peer_up(peer_id)

    def peer_down(self, peer_id: PeerId) -> None:
        """Record that the node's connection to a peer has ended."""
        if self.view.connections is not None:
            self.view.connections.peer_down(peer_id)
        self.messenger.peer_down(peer_id)

    def receive(self, peer_id: PeerId, frame: bytes) -> None:
        """Process an encoded message (frame) about calls that a peer has sent to the node."""
        if self.messenger.receive(peer_id, decode_message(frame)):  # type: ignore[arg-type]
            self._node.notify(NodeActions.pause, peer_id)

    def publish_notice(self, raw: bytes, until_ms: int, name: bytes) -> bool:
        """Publish a notice of the node's member; see ``CallMessenger.publish_notice``."""
        return self.messenger.publish_notice(raw, until_ms=until_ms, name=name)

    def stop_forgery_reports(self) -> None:
        """Stop telling other carriers that calls are forged, because the node is about to shut down.

        While the node is down, its proxies send calls that nobody announces in advance. These calls are not forged.
        """
        self.verification.stop_reporting_forged_calls()

    # -- at work -----------------------------------------------------------------------------------------------------

    async def set_up(self, stack: AsyncExitStack, options: CallOptions) -> None:
        """Apply the node's options, and load the saved registrations, refused calls and baselines of usual calls.

        These are saved again when ``stack`` is unwound.
        """
        calls = self.verification
        users = self.users
        data = options.data
        calls.numbers.option = options.region
        calls.refused = frozenset(options.refuse_calls)
        calls.sensitive = parse_sensitive(options.sensitive, options.region)
        stack.callback(calls.stop_reporting_forged_calls)
        await calls.subscriptions.decisions.load(data)
        users.keys.own = frozenset(map(bytes.fromhex, options.certificate_keys))
        if options.revoked_certificates is not None:
            revoked = ReloadableFile(options.revoked_certificates, read_revocations)
            users.registrations.set_revocations(revoked.value)
            watching = watch_file(
                revoked, "revoked certificates", self.failed_jobs, users.registrations.set_revocations
            )
            stack.callback(run_in_background(watching).cancel)
        calls.responder.suspend_denials_after_restart(data)
        if options.number_status:
            use_number_status_source(stack, options.number_status, calls.responder)
        if options.stir_key or options.stir_roots or options.stir_cps_list or options.stir_cps_listen:
            # Loads the code for certificates, which few nodes need.
            from ledgerd.call_verification.service.stir_setup import set_up_stir_service

            calls.signatures = await set_up_stir_service(stack, options, calls.serves, self.failed_jobs)
        secret = self.view.key.derive_secret(hash_of("usual", self.view.chain_id))
        file = RegistrationFile(data, secret)
        await file.load(users.registrations)
        saving = [run_in_background(file.keep_saving(users.registrations))]
        region = calls.numbers.region
        if not region and options.calls_api is not None:
            hint = "set the region option to your country, e.g. GB"
            get_log("calls").warning("fraud detection disabled: national numbers cannot be read", hint=hint)
        if region and region_country_code(region):
            calls.fraud = fraud = FraudMonitor(secret, region, self._raise_alarm)
            await asyncio.to_thread(fraud.load, data)
            saving.append(run_in_background(fraud.keep_saving(data)))
        for task in saving:
            # Both save once more when they are cancelled.
            stack.push_async_callback(asyncio.wait, [task])
            stack.callback(task.cancel)

    async def run(self) -> None:
        """Run the background tasks until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.messenger.run())
            tasks.create_task(self.verification.run())
            tasks.create_task(self.users.run())
            tasks.create_task(self._keep_sending_figures())

    async def _keep_sending_figures(self) -> None:
        def send() -> None:
            self._node.notify(NodeActions.set_figures, self.figures())

        send()
        await repeat(send, REPORT_S)

    def figures(self) -> CallFigures:
        """Return the counters and current numbers, for metrics and status."""
        calls = self.verification
        connections = self.view.connections
        return CallFigures(
            calls.counters,
            len(calls.announcements),
            {
                **self.messenger.dropped,
                "too many announcements": calls.counters.over_limit,
                "too many lookups": self.users.limits.refused,
                "too many status questions": calls.responder.limits.refused,
            },
            direct=len(connections) if connections is not None else 0,
            unread_numbers=calls.numbers.unread,
            impairments=calls.protection.impairments,
            failed_jobs=self.failed_jobs.current(),
        )
