import { createSocket, type Socket } from 'node:dgram';
import { once } from 'node:events';
import { createServer } from 'node:net';
import { localPodIp } from '@hayate/crds/host-ports.ts';

/** This range is below the ephemeral ports of Linux and macOS, so outgoing connections never occupy it. */
const defaultRange = { first: 11_000, count: 5000 };

/**
 * Allocates TCP ports for pods. To reserve a TCP port, it binds the UDP port with the same number. The UDP socket locks
 * out other local clusters, leaves the TCP port free for the pod, and is released when this process exits.
 */
export class PortAllocator {
  readonly #range: typeof defaultRange;
  readonly #reservations = new Map<number, Socket>();
  #offset: number;

  /** @param offset position in the range at which the search starts, modulo the range's size */
  constructor(offset: number, range = defaultRange) {
    this.#offset = offset;
    this.#range = range;
  }

  /**
   * Reserves a free port. The search is round-robin, so a released port is not reused at once.
   * @throws Error if all ports of the range are in use
   */
  async allocate(): Promise<number> {
    const { first, count } = this.#range;
    for (let tried = 0; tried < count; tried++) {
      const port = first + (this.#offset++ % count);
      if (await this.#reserve(port)) return port;
    }
    throw new Error(`all ports from ${first} to ${first + count - 1} on ${localPodIp} are in use; delete some pods`);
  }

  release(port: number): void {
    this.#reservations.get(port)?.close();
    this.#reservations.delete(port);
  }

  close(): void {
    for (const port of this.#reservations.keys()) this.release(port);
  }

  async #reserve(port: number): Promise<boolean> {
    const reservation = createSocket('udp4').unref();
    try {
      const bound = once(reservation, 'listening');
      reservation.bind(port, localPodIp);
      await bound;
      // Check that the TCP port is free too, since other programs ignore the UDP reservation.
      const probe = createServer((socket) => socket.destroy());
      await once(probe.listen(port, localPodIp), 'listening');
      await once(probe.close(), 'close');
    } catch (error) {
      reservation.close();
      if ((error as NodeJS.ErrnoException).code === 'EADDRINUSE') return false;
      throw error;
    }
    this.#reservations.set(port, reservation);
    return true;
  }
}
