"""An emulated network, for kernels without netem: forwards IP packets between TUN devices after a delay.

    relay.py NAME=ADDRESS…

Creates one device for each argument, prints a line, and forwards until its input ends. A packet that is read in one tick
is delivered in the next, so the relay wakes once for each tick instead of twice for each packet.
"""

import fcntl
import os
import select
import socket
import struct
import sys
import time
from contextlib import suppress

# A packet takes between one and two ticks. A round trip takes up to four, because a reply just misses a tick.
TICK_S = 0.000_18
# The ioctl and the flags of linux/if_tun.h that create a device for bare IP packets.
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
PACKET_BYTES_MAX = 65_535
# The bytes of the destination address in an IPv4 header.
DESTINATION = slice(16, 20)


def create_device(name):
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))
    return device


def forward(devices):
    """`devices` maps an IPv4 address in network byte order to the device that has it."""
    poll = select.poll()
    for descriptor in (sys.stdin.fileno(), *devices.values()):
        poll.register(descriptor, select.POLLIN)
    delayed = []
    while True:
        due, delayed = delayed, []
        for descriptor, _ in poll.poll(0):
            if descriptor == sys.stdin.fileno():
                return
            with suppress(BlockingIOError):
                while True:
                    delayed.append(os.read(descriptor, PACKET_BYTES_MAX))
        next_tick = time.monotonic() + TICK_S
        for packet in due:
            if device := devices.get(packet[DESTINATION]):
                os.write(device, packet)
        time.sleep(max(0, next_tick - time.monotonic()))


def main():
    pairs = (argument.split("=") for argument in sys.argv[1:])
    devices = {socket.inet_aton(address): create_device(name) for name, address in pairs}
    # A real network does not wait for a CPU. Without the privilege, round trips grow longer under load.
    with suppress(PermissionError):
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    print("ready", flush=True)
    forward(devices)


if __name__ == "__main__":
    main()
