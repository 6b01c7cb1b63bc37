"""A wide-area network on one machine: real nodes, the kernel's TCP and TLS, and emulated links.

``network`` gives each host a namespace whose only route leads into a tun device. The ``forwarder`` process carries the
packets between these devices, as ``links`` decides. ``nodes`` runs a test network on the hosts. The kernel's netem is
not used, because many virtual machines lack it, and because it cannot drop established connections alone.
"""
