import { readFile } from 'node:fs/promises';
import { fileURLToPath } from 'node:url';
import type { Pixels } from './resize.ts';

/** Decodes to RGBA values from 0 to 255. */
type Decode = (file: Uint8Array) => Promise<Pixels>;

/** Node's type declarations omit this global. */
const { WebAssembly: wasm } = globalThis as unknown as {
  WebAssembly: { compile: (bytes: Uint8Array) => Promise<never> };
};

const kinds: readonly { begins: readonly number[]; open: () => Promise<Decode> }[] = [
  { begins: [0xff, 0xd8, 0xff], open: openJpeg },
  { begins: [0x89, 0x50, 0x4e, 0x47], open: openPng },
];
const decoders = new Map<(typeof kinds)[number], Promise<Decode>>();

/** Decodes a JPEG or PNG file. Throws if the file is corrupt or has another format. */
export async function decodeImage(file: Uint8Array): Promise<Pixels> {
  const kind = kinds.find(({ begins }) => begins.every((byte, at) => file[at] === byte));
  if (kind === undefined) throw new TypeError('it is neither a JPEG nor a PNG file');
  const decoder = decoders.get(kind) ?? kind.open();
  decoders.set(kind, decoder);
  return (await decoder)(file);
}

async function openJpeg(): Promise<Decode> {
  const { default: decode, init } = await import('@jsquash/jpeg/decode.js');
  await init(await compiled(import.meta.resolve('@jsquash/jpeg/codec/dec/mozjpeg_dec.wasm')));
  return async (file) => withChannels(await decode(file.slice().buffer));
}

async function openPng(): Promise<Decode> {
  const { default: decode, init } = await import('@jsquash/png/decode.js');
  await init(await compiled(import.meta.resolve('@jsquash/png/codec/pkg/squoosh_png_bg.wasm')));
  return async (file) => withChannels(await decode(file.slice().buffer));
}

async function compiled(url: string): Promise<never> {
  provideImageData();
  return wasm.compile(await readFile(fileURLToPath(url)));
}

const withChannels = ({ width, height, data }: Omit<Pixels, 'channels'>): Pixels => ({
  width,
  height,
  channels: 4,
  data,
});

/** The decoders return an ImageData, which Node does not have. */
function provideImageData(): void {
  const scope = globalThis as { ImageData?: unknown };
  scope.ImageData ??= class {
    readonly data: Uint8ClampedArray;
    readonly width: number;
    readonly height: number;
    constructor(data: Uint8ClampedArray, width: number, height: number) {
      [this.data, this.width, this.height] = [data, width, height];
    }
  };
}
