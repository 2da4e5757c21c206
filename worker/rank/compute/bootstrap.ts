import type { Convolutions } from '../../checkpoint/convolutions.ts';

/** What the compute thread of rank 0 sends to those of all other ranks before their GPUs connect. */
interface UniqueId {
  /** The ids by which NCCL connects the GPUs, see DeviceAllReduce.invite. */
  exchange: Uint8Array;
  /** How all ranks compute convolutions. */
  convolutions: Convolutions | undefined;
}

/** The main threads pass it on as bytes. */
export function encodeBootstrap({ exchange, convolutions }: UniqueId): Uint8Array {
  return Buffer.from(JSON.stringify({ exchange: Buffer.from(exchange).toString('base64'), convolutions }));
}

export function decodeBootstrap(bytes: Uint8Array): UniqueId {
  const { exchange, convolutions } = JSON.parse(Buffer.from(bytes).toString('utf8')) as {
    exchange: string;
    convolutions?: Convolutions;
  };
  return { exchange: Buffer.from(exchange, 'base64'), convolutions };
}
