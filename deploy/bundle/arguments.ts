import path from 'node:path';
import { parseArgs } from 'node:util';
import type { Release } from '../../worker/engine/install/release.ts';

export interface BundleRequest {
  device: Release['device'];
  /** GPU architectures to keep device code for, such as 90 for sm_90. Empty keeps all. */
  architectures: readonly number[];
  /** Whether to bundle the CUDA libraries or use the host's. */
  cuda: 'include' | 'host';
  /** Maximum size of an archive chunk. Undefined writes a single file. */
  chunkBytes: number | undefined;
  /** Output directory. */
  out: string;
}

export const usage = `usage: npm run bundle -- cpu | gpu [options]
  --arch sm_90[,sm_80]    of a GPU bundle: keep programs for these GPUs alone (default: for all)
  --cuda include|host     of a GPU bundle: pack CUDA's libraries, or use the host's (default: include)
  --chunks 57MiB          split the archive into files of at most this size
  --out DIR               where it goes (default: .hayate/bundle-cpu, .hayate/bundle-gpu)`;

const units: Readonly<Record<string, number>> = { '': 1, KiB: 2 ** 10, MiB: 2 ** 20, GiB: 2 ** 30 };
const minChunkBytes = 2 ** 20;

/** @throws RangeError or Node's ERR_PARSE_ARGS error if the arguments are invalid */
export function parseRequest(argv: readonly string[], workingDirectory: string): BundleRequest {
  const { values, positionals } = parseArgs({
    args: [...argv],
    allowPositionals: true,
    options: {
      arch: { type: 'string' },
      cuda: { type: 'string' },
      chunks: { type: 'string' },
      out: { type: 'string' },
    },
  });
  const [device, ...more] = positionals;
  if ((device !== 'cpu' && device !== 'gpu') || more.length > 0) throw new RangeError(usage);
  if (device === 'cpu' && (values.arch ?? values.cuda) !== undefined) {
    throw new RangeError('--arch and --cuda are for a GPU bundle');
  }
  return {
    device,
    architectures: values.arch === undefined ? [] : values.arch.split(',').map(architectureOf),
    cuda: cudaChoice(values.cuda ?? 'include'),
    chunkBytes: values.chunks === undefined ? undefined : chunkSize(values.chunks),
    out: path.resolve(workingDirectory, values.out ?? path.join('.hayate', `bundle-${device}`)),
  };
}

function architectureOf(name: string): number {
  const number = /^sm_(\d{2,3})$/.exec(name.trim())?.[1];
  if (number === undefined) throw new RangeError(`--arch ${name}: names like sm_90 are needed`);
  return Number(number);
}

function cudaChoice(text: string): BundleRequest['cuda'] {
  if (text === 'include' || text === 'host') return text;
  throw new RangeError(`--cuda ${text}: include or host is needed`);
}

function chunkSize(text: string): number {
  const [, number, unit = ''] = /^(\d+)(KiB|MiB|GiB)?$/.exec(text) ?? [];
  const bytes = Number(number) * (units[unit] as number);
  if (bytes >= minChunkBytes) return bytes;
  throw new RangeError(`--chunks ${text}: a size from 1MiB up, like 57MiB, is needed`);
}
