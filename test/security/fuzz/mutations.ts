import * as fc from 'fast-check';

/** Changes a valid file. */
export type Mutation = (bytes: Buffer) => Buffer;

const sizes = [0, 1, 255, 9000, 65_535, 2 ** 24 - 1, 30_000_000, 2 ** 28, 2 ** 31 - 1, 2 ** 32 - 1];

function varint(value: number): Buffer {
  return value < 128
    ? Buffer.of(value)
    : Buffer.concat([Buffer.of((value % 128) + 128), varint(Math.floor(value / 128))]);
}

/** Each size as the formats store one: in either byte order, as a varint, and in octal. */
const encodedSizes = sizes.flatMap((size) => {
  const bigEndian = Buffer.from(size.toString(16).padStart(8, '0'), 'hex');
  const octal = Buffer.from(size.toString(8).padStart(11, '0'));
  return [bigEndian, Buffer.from(bigEndian).reverse(), bigEndian.subarray(2), varint(size), octal];
});

/** Uniform in [0, 1). fast-check's doubles are mostly tiny. */
const position = fc.nat(2 ** 20 - 1).map((at) => at / 2 ** 20);

const edit = fc
  .tuple(
    position,
    fc.constantFrom(...Array<string>(12).fill('anywhere'), 'head', 'head', 'head', 'tail', 'tail', 'cut', 'insert'),
    fc.oneof(fc.constantFrom(...encodedSizes), fc.uint8Array({ minLength: 1, maxLength: 2 })),
  )
  .map(
    ([share, kind, patch]): Mutation =>
      (bytes) => {
        const nearEnd = Math.floor(share * Math.min(200, bytes.length));
        const at =
          kind === 'head' ? nearEnd : kind === 'tail' ? bytes.length - nearEnd : Math.floor(share * bytes.length);
        if (kind === 'cut') return bytes.subarray(0, at);
        return Buffer.concat([
          bytes.subarray(0, at),
          patch,
          bytes.subarray(kind === 'insert' ? at : at + patch.length),
        ]);
      },
  );

const numbers = [...sizes, 2, 64, 256, 4096, 8192, 2 ** 15, 2 ** 17, -1, 0.5, 1e15, 1e300];
const scalars = [null, true, '', '../secret', '__proto__', 'a'.repeat(100_000)];
const containers = [[], {}, [1e9, 1e9], [0, 1e300], Array(5000).fill(1000), Array.from({ length: 5000 }, () => ({}))];
const values = [...numbers, ...scalars, ...containers];

/** Replaces a value at any depth. Each level is as likely, so that a large vocabulary does not hide the settings. */
function replaced(json: unknown, [share, ...rest]: readonly number[], value: unknown): unknown {
  const entries = typeof json === 'object' && json !== null ? Object.entries(json) : [];
  if (share === undefined || entries.length === 0) return value;
  const entry = entries[Math.floor(share * entries.length)]!;
  entry[1] = replaced(entry[1], rest, value);
  return Array.isArray(json) ? entries.map(([, each]) => each) : Object.fromEntries(entries);
}

const replacement = fc
  .tuple(fc.array(position, { minLength: 1, maxLength: 16, size: 'max' }), fc.constantFrom<unknown>(...values))
  .map(
    ([path, value]): Mutation =>
      (bytes) =>
        Buffer.from(JSON.stringify(replaced(JSON.parse(String(bytes)), path, value))),
  );

const several = (one: fc.Arbitrary<Mutation>) =>
  fc.array(one, { minLength: 1, maxLength: 2 }).map(
    (all): Mutation =>
      (bytes) =>
        all.reduce((rest, each) => each(rest), bytes),
  );

export const binaryMutation = several(edit);
/** Mostly keeps the syntax valid. */
export const jsonMutation = fc.oneof(
  { arbitrary: several(replacement), weight: 5 },
  { arbitrary: binaryMutation, weight: 1 },
);
