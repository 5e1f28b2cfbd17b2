"""Runs all probes of the isolation matrix at once, each from its network namespace; see isolation.ts.

Reads {"listeners": [namespace], "hosts": [namespace], "probes": [...], "quietMs", "timeoutMs"} and prints the indexes
of the probes that got through. A UDP probe counts when it arrives, so that a leak in one direction shows too.
"""
import ctypes
import json
import os
import selectors
import socket
import sys
import time

CLONE_NEWNET = 0x40000000
IP_TRANSPARENT = 19
IPV6_TRANSPARENT = 75
UDP_PORT = 9100
RESEND_S = 0.5

libc = ctypes.CDLL(None, use_errno=True)
request = json.load(sys.stdin)
probes = request["probes"]
selector = selectors.DefaultSelector()


def socket_in(namespace, family, kind):
    with open("/run/netns/" + namespace) as file:
        if libc.setns(file.fileno(), CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), namespace)
    made = socket.socket(family, kind)
    made.setblocking(False)
    return made


host_listeners = set()
for namespace in request["listeners"] + request["hosts"]:
    listener = socket_in(namespace, socket.AF_INET6, socket.SOCK_DGRAM)
    listener.bind(("::", UDP_PORT))
    selector.register(listener, selectors.EVENT_READ)
    if namespace in request["hosts"]:
        host_listeners.add(listener)

senders = {}
for index, probe in enumerate(probes):
    is_ipv6 = ":" in probe["address"]
    kind = socket.SOCK_STREAM if "port" in probe else socket.SOCK_DGRAM
    client = socket_in(probe["namespace"], socket.AF_INET6 if is_ipv6 else socket.AF_INET, kind)
    if "source" in probe:
        level = socket.IPPROTO_IPV6 if is_ipv6 else socket.IPPROTO_IP
        client.setsockopt(level, IPV6_TRANSPARENT if is_ipv6 else IP_TRANSPARENT, 1)
        client.bind((probe["source"], 0))
    if "port" in probe:
        client.connect_ex((probe["address"], probe["port"]))
        selector.register(client, selectors.EVENT_READ, index)
    else:
        senders[index] = client

reached = set()
expected = {index for index, probe in enumerate(probes) if probe["isAllowed"]}
deadline = time.monotonic() + request["timeoutMs"] / 1000
resend = 0
while time.monotonic() < deadline:
    if expected <= reached:
        deadline = min(deadline, time.monotonic() + request["quietMs"] / 1000)
    # A first datagram can be lost while neighbours are resolved.
    if time.monotonic() >= resend:
        for index in senders.keys() - reached:
            try:
                senders[index].sendto(str(index).encode(), (probes[index]["address"], UDP_PORT))
            except OSError:
                pass  # No route, or rejected by the sender's own host: the probe did not get through.
        resend = time.monotonic() + RESEND_S
    for key, _ in selector.select(0.05):
        if key.data is None:
            index = int(key.fileobj.recv(100))
            if probes[index]["isForHost"] or key.fileobj not in host_listeners:
                reached.add(index)
            continue
        selector.unregister(key.fileobj)
        try:
            if key.fileobj.recv(100):
                reached.add(key.data)
        except OSError:
            pass  # Refused or unreachable.
print(json.dumps(sorted(reached)))
