import type * as grpc from '@grpc/grpc-js';
import type { Credentials } from '@hayate/crds/credentials.ts';
import { tlsChannel } from '../../communication/auth/mutual-tls.ts';
import { channelOptions } from '../channel.ts';
import { stream } from '../coordinator.ts';
import { collect, scatter } from '../dial.ts';
import {
  type Announcement,
  type Chunk,
  RecoveryClient,
  type RecoveryServer,
  RecoveryService,
} from '../generated/control.ts';
import type { Announcements } from './announcements.ts';

interface Served {
  announcements: Announcements;
  executables: ReadonlyMap<string, Uint8Array>;
  snapshotChunks: () => readonly Uint8Array[];
}

/** Adds the Recovery service of control.proto to a worker's control port. */
export function serveRecovery(server: grpc.Server, { announcements, executables, snapshotChunks }: Served): void {
  const respond = (call: grpc.ServerWritableStream<unknown, Chunk>, parts: readonly Uint8Array[]) => {
    call.on('error', () => {});
    void stream(call, parts).then(() => call.end());
  };
  server.addService(RecoveryService, {
    announce: ({ request }, callback) => {
      announcements.accept(request);
      callback(null, announcements.latest);
    },
    fetchSnapshot: (call) =>
      respond(call, call.request.attempt === announcements.latest.attempt ? snapshotChunks() : []),
    fetchExecutable: (call) => respond(call, [executables.get(call.request.key) ?? new Uint8Array()]),
  } satisfies RecoveryServer);
}

/** These timeouts are short because the peer may be on a lost node, and TCP would take minutes to time out. */
const announceTimeoutMs = 5000;
const executableTimeoutMs = 30_000;

/** A client of another worker's Recovery service. Each call uses its own connection, and rejects on failure. */
export class RecoveryPeer {
  readonly #connect: () => RecoveryClient;

  /** @param address `ip:port` */
  constructor(address: string, credentials: Credentials) {
    this.#connect = () => new RecoveryClient(address, ...tlsChannel(credentials, channelOptions));
  }

  announce(announcement: Announcement): Promise<Announcement> {
    const { promise, resolve, reject } = Promise.withResolvers<Announcement>();
    return this.#call((client) => {
      const call = client.announce(announcement, (error, latest) => (error ? reject(error) : resolve(latest)));
      const timer = setTimeout(() => call.cancel(), announceTimeoutMs);
      return promise.finally(() => clearTimeout(timer));
    });
  }

  fetchSnapshot(attempt: number, targets: readonly Uint8Array[]): Promise<void> {
    return this.#call((client) => scatter(client.fetchSnapshot({ attempt }), targets));
  }

  fetchExecutable(key: string): Promise<Uint8Array> {
    const options = { deadline: Date.now() + executableTimeoutMs };
    return this.#call((client) => collect(client.fetchExecutable({ key }, options), 'executable'));
  }

  #call<T>(request: (client: RecoveryClient) => Promise<T>): Promise<T> {
    const client = this.#connect();
    return request(client).finally(() => client.close());
  }
}
