import { ExchangeError } from '../exchange-error.ts';
import { canBlock } from './blocking-socket.ts';
import type { Connector } from './connector.ts';
import { GrpcConnector } from './grpc.ts';
import { TcpConnector } from './tcp.ts';

/** `communication.transport` of a TrainingJob. */
export type TransportSetting = 'Auto' | 'Tcp' | 'Grpc';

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
  if (setting === 'Grpc')
    return { name: 'grpc', reason: 'communication.transport is Grpc', connector: new GrpcConnector() };
  if (await isBlocking()) {
    const reason = setting === 'Tcp' ? 'communication.transport is Tcp' : 'the fastest way between CPUs';
    return { name: 'tcp', reason, connector: new TcpConnector() };
  }
  const why = `sockets of Node ${process.version} on ${process.platform} cannot be read by threads`;
  if (setting === 'Tcp')
    throw new ExchangeError('transportMissing', `${why}; set communication.transport to Auto or Grpc`);
  return { name: 'grpc', reason: why, connector: new GrpcConnector() };
}
