import type { Credentials } from '@hayate/crds/credentials.ts';
import { AllReduceError } from '../../errors/all-reduce-error.ts';
import { canBlock } from './blocking-socket.ts';
import type { Connector } from './connector.ts';
import { GrpcConnector } from './grpc.ts';
import { TcpConnector } from './tcp.ts';

/** `communication.transport` of a TrainingJob. */
export type TransportSetting = 'Auto' | 'TCP' | 'GRPC';

export interface Transport {
  name: 'TCP' | 'gRPC';
  reason: string;
  connector: Connector;
}

/**
 * Chooses the transport. `Auto` means TCP if the runtime supports blocking sockets, and gRPC otherwise. Rejects if
 * `setting` is `TCP` and the runtime does not support blocking sockets.
 */
export async function chooseTransport(
  setting: TransportSetting,
  credentials: Credentials,
  isBlocking = canBlock,
): Promise<Transport> {
  if (setting === 'GRPC')
    return { name: 'gRPC', reason: 'communication.transport is GRPC', connector: new GrpcConnector(credentials) };
  if (await isBlocking()) {
    const reason = setting === 'TCP' ? 'communication.transport is TCP' : 'the fastest transport between CPUs';
    return { name: 'TCP', reason, connector: new TcpConnector() };
  }
  const why = `sockets of Node ${process.version} on ${process.platform} do not support blocking I/O`;
  if (setting === 'TCP')
    throw new AllReduceError('transportMissing', `${why}; set communication.transport to Auto or GRPC`);
  return { name: 'gRPC', reason: why, connector: new GrpcConnector(credentials) };
}
