"""Simulates a high-latency link: a TCP proxy for the managers' port that delays each chunk and preserves order.

Usage: relay.py PORT DELAY_MS MARK. The firewall redirects connections here, except the proxy's own, which carry MARK.
"""
import asyncio
import socket
import struct
import sys

port, delay, mark = int(sys.argv[1]), int(sys.argv[2]) / 1000, int(sys.argv[3])
SO_ORIGINAL_DST = 80


async def carry(reader, writer):
    loop = asyncio.get_running_loop()
    pieces = asyncio.Queue()

    async def deliver():
        while True:
            due, data = await pieces.get()
            await asyncio.sleep(max(0, due - loop.time()))
            if not data:
                writer.close()
                return
            writer.write(data)

    delivering = asyncio.create_task(deliver())
    while True:
        try:
            data = await reader.read(65536)
        except OSError:
            data = b""
        pieces.put_nowait((loop.time() + delay, data))
        if not data:
            break
    await delivering


async def relay(reader, writer):
    wanted = writer.get_extra_info("socket").getsockopt(socket.IPPROTO_IP, SO_ORIGINAL_DST, 16)
    to_port, address = struct.unpack("!2xH4s8x", wanted)
    out = socket.socket()
    out.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, mark)
    out.setblocking(False)
    try:
        await asyncio.get_running_loop().sock_connect(out, (socket.inet_ntoa(address), to_port))
    except OSError:
        writer.close()
        return
    there = await asyncio.open_connection(sock=out)
    await asyncio.gather(carry(reader, there[1]), carry(there[0], writer))


async def main():
    server = await asyncio.start_server(relay, "0.0.0.0", port)
    await server.serve_forever()


asyncio.run(main())
