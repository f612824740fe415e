#!/usr/bin/env python3
"""Returns each packet that is routed to the TUN device NAME to the kernel, MS milliseconds later.

    delay.py NAME MS

It replaces `tc netem`, which some kernels lack.
"""
import collections, fcntl, os, select, struct, sys, time

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
PACKET_BYTES_MAX = 65535

name, delay_s = sys.argv[1], float(sys.argv[2]) / 1000
tun = os.open("/dev/net/tun", os.O_RDWR)
fcntl.ioctl(tun, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))
waiting = collections.deque()
while True:
    timeout_s = max(0, waiting[0][0] - time.monotonic()) if waiting else None
    if select.select([tun], [], [], timeout_s)[0]:
        waiting.append((time.monotonic() + delay_s, os.read(tun, PACKET_BYTES_MAX)))
    while waiting and waiting[0][0] <= time.monotonic():
        os.write(tun, waiting.popleft()[1])
