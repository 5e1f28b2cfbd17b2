/**
 * Run by host.test.ts in its own network namespace. It opens the tun device and the port, loses them and reopens them.
 */
import { commandRunner } from "../../../net/mesh/backends/backend.ts";
import { natTunnelAddress } from "../../../net/mesh/plan/names.ts";
import { openTunnelHost, udpEndpointOf } from "../../../net/nat-tunnel/host.ts";

const PORT = 4_792;
const seen: string[] = [];
const run = commandRunner([]);
await run(["ip", "link", "set", "lo", "up"]);
const heard: string[] = [];
let caller = Buffer.alloc(0);
const open = (index = 1) =>
  openTunnelHost({
    index,
    port: PORT,
    mtu: 1_500,
    fromHost: (packet) => {
      // Ignore the IPv6 router solicitations that the kernel sends.
      if (packet[0] === 0x45) heard.push(packet.subarray(28).toString());
    },
    fromNet: (data, from) => {
      heard.push(data.toString());
      caller = Buffer.from(from);
    },
  });

const other = await Bun.udpSocket({ port: PORT, hostname: "0.0.0.0" });
seen.push(
  await open().then(
    () => "open",
    (error: unknown) => String(error),
  ),
);
other.close();
const host = await open();
host.send(Buffer.from("to itself"), udpEndpointOf("127.0.0.1", PORT));
host.wait(1_000);
seen.push(heard.join(), `whole: ${host.isIntact()}`);

// The route to the client has the source address 127.0.0.1, but the client calls 127.0.0.2.
const reply = Promise.withResolvers<string>();
const client = await Bun.udpSocket({
  hostname: "127.0.0.1",
  socket: { data: (_socket, _data, _port, address) => reply.resolve(address) },
});
client.send("request", PORT, "127.0.0.2");
for (let turns = 0; turns < 100 && !heard.includes("request"); turns++) host.wait(100);
host.send(Buffer.from("response"), caller);
seen.push(`reply from ${await reply.promise}`);
client.close();

await run(["ip", "link", "del", "viashoal"]);
host.wait(0);
// The deleted device must not wake the poll any more.
seen.push(`whole: ${host.isIntact()}`, `woken: ${host.wait(50)}`);
host.close();
const next = await open();
seen.push(`whole: ${next.isIntact()}`);
next.close();

// Test the highest node index, sending to index 4,096. Both use the second placeholder subnet.
heard.length = 0;
await run(["ip", "link", "del", "viashoal"]);
const last = await open(65_535);
// Retry, because packets are lost until the kernel notices the new device's carrier.
for (let turns = 0; turns < 100 && heard.length === 0; turns++) {
  last.send(Buffer.from("to another"), udpEndpointOf(natTunnelAddress(4_096), 4_789));
  last.wait(100);
}
seen.push(`whole: ${last.isIntact()}`, heard[0] ?? "nothing");
last.close();
console.log(JSON.stringify(seen));
