/**
 * Decides when a dialer starts a handshake: at first contact, to rekey, after a timeout, and when the listener reports
 * that it has lost the session. It also passes incoming handshake messages to the right protocol.
 */
import { z } from "zod";
import { backOffMs, withJitterMs } from "../../core/back-off.ts";
import { readJson } from "../pki/signed-message.ts";
import { createNoiseHandshakes, newAttemptId } from "./handshake.ts";
import { createLegacyHandshakes } from "./legacy-handshake.ts";
import {
  endAttempt,
  isAlive,
  isOutdated,
  type PeerState,
  REKEY_MS,
  type TunnelState,
} from "./sessions.ts";
import { isSameEndpoint, type UdpEndpoint } from "./udp-endpoint.ts";

const RETRY_MS_MIN = 1_000;
const RETRY_MS_MAX = 16_000;
const MESSAGE_BYTES_MAX = 8_192;
const JSON_START = "{".charCodeAt(0);
/** Reports an unknown session number. It is shorter than any packet that triggers it, so it cannot amplify traffic. */
const lostReport = z.object({ lost: z.int() });

export type Handshakes = {
  /** Starts a handshake with a listening peer. */
  start(peer: PeerState): void;
  /** Handles a datagram that is not an encrypted packet. */
  receive(data: Buffer, from: UdpEndpoint): void;
  /** Notifies the sender of a packet that its session number is unknown here. */
  reportLost(sessionNumber: number, to: UdpEndpoint): void;
  /** Resets the rate limits, and starts or retries the handshakes that are due. Call once per second. */
  tick(): void;
};

/** Creates both sides of both handshakes. */
export function createHandshakes(state: TunnelState): Handshakes {
  const { deps } = state;
  const noise = createNoiseHandshakes(state);
  const legacy = createLegacyHandshakes(state);

  const start = (peer: PeerState) => {
    endAttempt(state, peer);
    const id = newAttemptId();
    const fullMs = backOffMs(peer.failures, RETRY_MS_MIN, RETRY_MS_MAX);
    const waitMs = withJitterMs(fullMs, deps.randomInt(0, 1_000) / 1_000);
    peer.attempt = { id, sentMs: deps.nowMs(), waitMs };
    state.attempts.set(id, peer);
    // Always offer Noise, and offer it first: a disconnected node may not know that the listener has been upgraded.
    noise.start(peer, id);
    legacy.start(peer, id);
  };
  // The report is unauthenticated, so it only starts a new handshake and never drops the existing session.
  const onLost = (remoteNumber: number, from: UdpEndpoint) => {
    for (const peer of state.peers.values()) {
      const { session, attempt, place } = peer;
      if (!place || attempt || session?.remoteNumber !== remoteNumber) continue;
      const isSettled = deps.nowMs() - session.createdMs >= RETRY_MS_MIN;
      if (isSettled && isSameEndpoint(session.place, from)) start(peer);
    }
  };
  const isDue = ({ attempt, session }: PeerState, nowMs: number) => {
    if (attempt) return nowMs - attempt.sentMs >= attempt.waitMs;
    if (!session || !isAlive(state, session) || isOutdated(session)) return true;
    return nowMs - session.createdMs >= REKEY_MS;
  };

  return {
    start,
    receive: (data, from) => {
      if (data.length > MESSAGE_BYTES_MAX) return;
      if (data[0] !== JSON_START) {
        noise.receive(data, from);
        return;
      }
      const json = data.toString();
      const report = readJson(lostReport, json);
      if (report) onLost(report.lost, from);
      else legacy.receive(json, from);
    },
    reportLost: (lost, to) => deps.send(Buffer.from(JSON.stringify({ lost })), to),
    tick: () => {
      noise.tick();
      legacy.tick();
      const nowMs = deps.nowMs();
      for (const peer of state.peers.values()) {
        if (!peer.place || !isDue(peer, nowMs)) continue;
        if (peer.attempt) peer.failures += 1;
        start(peer);
      }
    },
  };
}
