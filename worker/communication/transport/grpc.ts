import { once } from 'node:events';
import type { Duplex } from 'node:stream';
import {
  type ChannelOptions,
  Client,
  logVerbosity,
  Metadata,
  Server,
  type ServerDuplexStream,
  type ServiceError,
  setLogVerbosity,
} from '@grpc/grpc-js';
import type { Credentials } from '@hayate/crds/credentials.ts';
import { describeCallError, listenWithTls, type TlsListener, tlsChannel } from '../auth/mutual-tls.ts';
import type { Connection } from './connection.ts';
import { type Address, type Connector, formatAddress } from './connector.ts';
import { pump } from './ring-stream.ts';

// Errors are returned to callers, so gRPC need not log them.
setLogVerbosity(logVerbosity.NONE);

const path = '/hayate.allreduce.v2.Connection/Open';
const identity = (bytes: Buffer): Buffer => bytes;
const maxMessageBytes = 1 << 20;
const dialMs = 5000;

const channelOptions: ChannelOptions = {
  // grpc-js servers ignore this option (grpc-node#3058), so a client can have at most 64 KiB in flight.
  'grpc-node.flow_control_window': 16 << 20,
  'grpc.max_receive_message_length': maxMessageBytes,
  'grpc.use_local_subchannel_pool': 1,
  'grpc.enable_http_proxy': 0,
  'grpc.enable_retries': 0,
  'grpc.service_config_disable_resolution': 1,
};

/**
 * Tunnels each connection through a bidirectional gRPC stream with mutual TLS. Use this connector if gradients must be
 * encrypted, if the network allows only gRPC, or if the runtime has no blocking sockets.
 */
export class GrpcConnector implements Connector {
  port = 0;
  readonly #server = new Server({ 'grpc.max_receive_message_length': maxMessageBytes });
  readonly #clients: Client[] = [];
  readonly #credentials: Credentials;
  #listener: TlsListener | undefined;

  constructor(credentials: Credentials) {
    this.#credentials = credentials;
  }

  async listen(address: Address, accept: (stream: Duplex) => Promise<boolean>): Promise<void> {
    const method = { path, requestStream: true, responseStream: true } as const;
    const serializers = {
      requestSerialize: identity,
      requestDeserialize: identity,
      responseSerialize: identity,
      responseDeserialize: identity,
    };
    const open = (call: ServerDuplexStream<Buffer, Buffer>) => {
      call.sendMetadata(new Metadata());
      void accept(call as unknown as Duplex);
    };
    this.#server.addService({ open: { ...method, ...serializers } }, { open });
    this.#listener = await listenWithTls(this.#server, address, this.#credentials);
    this.port = this.#listener.port;
  }

  async dial(address: Address): Promise<Duplex> {
    const client = new Client(formatAddress(address), ...tlsChannel(this.#credentials, channelOptions));
    this.#clients.push(client);
    const call = client.makeBidiStreamRequest(path, identity, identity, new Metadata()).on('error', () => {});
    const signal = AbortSignal.timeout(dialMs);
    try {
      await once(call, 'metadata', { signal });
      return call as unknown as Duplex;
    } catch (cause) {
      call.cancel();
      client.close();
      throw new Error(signal.aborted ? 'connect ETIMEDOUT' : describeCallError(cause as ServiceError), { cause });
    }
  }

  detach(stream: Duplex): Connection {
    return { kind: 'rings', ...pump(stream) };
  }

  close(): void {
    for (const client of this.#clients) client.close();
    void this.#listener?.close();
    this.#server.forceShutdown();
  }
}
