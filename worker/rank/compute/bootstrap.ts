import type { Convolutions } from '../../checkpoint/convolutions.ts';

/** Data that rank 0's compute thread broadcasts before the GPUs connect. */
interface Bootstrap {
  /** NCCL unique IDs. */
  ncclIds: Uint8Array;
  /** The convolution algorithms that all ranks must use. */
  convolutions: Convolutions | undefined;
}

/** The main threads forward the result as opaque bytes. */
export function encodeBootstrap({ ncclIds, convolutions }: Bootstrap): Uint8Array {
  return Buffer.from(JSON.stringify({ ncclIds: Buffer.from(ncclIds).toString('base64'), convolutions }));
}

export function decodeBootstrap(bytes: Uint8Array): Bootstrap {
  const { ncclIds, convolutions } = JSON.parse(Buffer.from(bytes).toString('utf8')) as {
    ncclIds: string;
    convolutions?: Convolutions;
  };
  return { ncclIds: Buffer.from(ncclIds, 'base64'), convolutions };
}
