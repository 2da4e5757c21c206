import { AllReduceError } from '../all-reduce-error.ts';
import { canBlock } from './blocking-socket.ts';
import type { Connector } from './connector.ts';
import { GrpcConnector } from './grpc.ts';
import { TcpConnector } from './tcp.ts';

/** `communication.transport` of a TrainingJob. */
export type TransportSetting = 'Auto' | 'TCP' | 'GRPC';

/** What carries gradients between processes. */
export interface Transport {
  name: 'tcp' | 'grpc';
  /** One sentence for people. */
  reason: string;
  connector: Connector;
}

/**
 * Chooses TCP if threads can use the sockets of this version of Node, otherwise gRPC. Rejects if the job wants TCP and
 * that is impossible.
 */
export async function chooseTransport(setting: TransportSetting, isBlocking = canBlock): Promise<Transport> {
  if (setting === 'GRPC')
    return { name: 'grpc', reason: 'communication.transport is GRPC', connector: new GrpcConnector() };
  if (await isBlocking()) {
    const reason = setting === 'TCP' ? 'communication.transport is TCP' : 'the fastest way between CPUs';
    return { name: 'tcp', reason, connector: new TcpConnector() };
  }
  const why = `sockets of Node ${process.version} on ${process.platform} cannot be read by threads`;
  if (setting === 'TCP')
    throw new AllReduceError('transportMissing', `${why}; set communication.transport to Auto or GRPC`);
  return { name: 'grpc', reason: why, connector: new GrpcConnector() };
}
