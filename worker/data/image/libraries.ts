/**
 * Loads two native image libraries on first use. @napi-rs/image decodes BMP and ordinary JPEG and PNG files, and sharp
 * decodes all other files. sharp alone is too slow: it stayed below 600 images/s on 16 cores.
 */
import { createRequire } from 'node:module';
import type * as ImageRs from '@napi-rs/image';
import type Sharp from 'sharp';
import { ProgramError, textOf } from '../../errors/program-error.ts';

const require = createRequire(import.meta.url);

export const imageRs = lazily(() => require('@napi-rs/image') as typeof ImageRs);

export const libvips = lazily(() => {
  const sharp = require('sharp') as typeof Sharp;
  // Turn off sharp's threads and cache. Images are already decoded in parallel, and no operation is repeated.
  sharp.concurrency(1);
  sharp.cache(false);
  return sharp;
});

function lazily<T>(load: () => T): () => T {
  let library: T | undefined;
  return () => {
    try {
      library ??= load();
      return library;
    } catch (cause) {
      throw new ProgramError('moduleFailed', `an image library cannot be loaded: ${textOf(cause)}`, { cause });
    }
  };
}
