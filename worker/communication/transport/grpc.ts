import type { Duplex } from 'node:stream';
import {
  type ChannelOptions,
  Client,
  credentials,
  logVerbosity,
  Metadata,
  Server,
  ServerCredentials,
  type ServerDuplexStream,
  setLogVerbosity,
} from '@grpc/grpc-js';
import type { Connection } from './connection.ts';
import type { Address, Connector } from './connector.ts';
import { pump } from './ring-stream.ts';

// Errors are returned to callers, so gRPC need not log them.
setLogVerbosity(logVerbosity.NONE);

const path = '/hayate.allreduce.v2.Connection/Open';
const identity = (bytes: Buffer): Buffer => bytes;
const maxMessageBytes = 1 << 20;
const dialMs = 1000;

const channelOptions: ChannelOptions = {
  // grpc-js servers ignore this window (grpc-node#3058), so at most 64 KiB are in flight from the client.
  'grpc-node.flow_control_window': 16 << 20,
  'grpc.max_receive_message_length': maxMessageBytes,
  'grpc.use_local_subchannel_pool': 1,
  'grpc.enable_http_proxy': 0,
  'grpc.enable_retries': 0,
  'grpc.service_config_disable_resolution': 1,
};

/**
 * Tunnels each connection through a bidirectional gRPC stream. For networks that allow only gRPC, and runtimes without
 * blocking sockets.
 */
export class GrpcConnector implements Connector {
  port = 0;
  readonly #server = new Server({ 'grpc.max_receive_message_length': maxMessageBytes });
  readonly #clients: Client[] = [];

  async listen({ host, port }: Address, accept: (stream: Duplex) => void): Promise<void> {
    const method = { path, requestStream: true, responseStream: true } as const;
    const serializers = {
      requestSerialize: identity,
      requestDeserialize: identity,
      responseSerialize: identity,
      responseDeserialize: identity,
    };
    const open = (call: ServerDuplexStream<Buffer, Buffer>) => {
      call.sendMetadata(new Metadata());
      accept(call as unknown as Duplex);
    };
    this.#server.addService({ open: { ...method, ...serializers } }, { open });
    this.port = await new Promise((resolve, reject) => {
      this.#server.bindAsync(authority(host, port), ServerCredentials.createInsecure(), (cause, bound) =>
        cause === null ? resolve(bound) : reject(cause),
      );
    });
  }

  async dial({ host, port }: Address): Promise<Duplex> {
    const client = new Client(authority(host, port), credentials.createInsecure(), channelOptions);
    this.#clients.push(client);
    await new Promise<void>((resolve, reject) => {
      client.waitForReady(Date.now() + dialMs, (error) => (error === undefined ? resolve() : reject(error)));
    });
    return client.makeBidiStreamRequest(path, identity, identity, new Metadata()) as unknown as Duplex;
  }

  detach(stream: Duplex): Connection {
    return { kind: 'rings', ...pump(stream) };
  }

  close(): void {
    for (const client of this.#clients) client.close();
    this.#server.forceShutdown();
  }
}

function authority(host: string, port: number): string {
  return `${host.includes(':') ? `[${host}]` : host}:${port}`;
}
