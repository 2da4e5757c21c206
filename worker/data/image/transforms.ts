import { ProgramError, textOf } from '../../errors/program-error.ts';
import type { Pair, Transform } from '../../program/pixels.ts';

/**
 * Image transforms with the names, arguments and defaults of PyTorch's torchvision. A size is in pixels: a number or
 * `[height, width]`. Resizing is bilinear with antialiasing. An invalid argument throws.
 * @example
 * const augment = [transforms.randomResizedCrop(224), transforms.randomHorizontalFlip()];
 */
export const transforms = {
  /** Resizes the image. If `size` is a number, it sets the shorter edge, and the aspect ratio is kept. */
  resize(size: number | Pair): Transform {
    sizeOf('resize', size);
    return { kind: 'resize', size };
  },
  /** Crops the center of the image. An image that is smaller than `size` is padded with black. */
  centerCrop(size: number | Pair): Transform {
    return { kind: 'centerCrop', size: sizeOf('centerCrop', size) };
  },
  /**
   * Crops a random region and resizes it to `size`. `scale` is the allowed range of the region's area, as a fraction of
   * the image's area. `ratio` is the allowed range of the region's aspect ratio.
   */
  randomResizedCrop(size: number | Pair, options: { scale?: Pair; ratio?: Pair } = {}): Transform {
    const { scale = [0.08, 1], ratio = [3 / 4, 4 / 3] } = options;
    for (const range of [scale, ratio])
      check(range[0] > 0 && range[0] <= range[1], 'randomResizedCrop', 'a range [min, max] above 0', range);
    return { kind: 'randomResizedCrop', size: sizeOf('randomResizedCrop', size), scale, ratio };
  },
  /** Mirrors the image with probability `p`. */
  randomHorizontalFlip(p = 0.5): Transform {
    check(p >= 0 && p <= 1, 'randomHorizontalFlip', 'a probability from 0 to 1', p);
    return { kind: 'randomHorizontalFlip', p };
  },
  /** Converts to one channel with the luma weights of ITU-R BT.601. */
  grayscale(): Transform {
    return { kind: 'grayscale' };
  },
  /**
   * Computes `(pixel / 255 − mean) / std`. `mean` and `std` each hold either a single value or one value per channel.
   * This transform must come last, because it runs on the training device.
   */
  normalize(mean: readonly number[], std: readonly number[]): Transform {
    check(Array.isArray(mean) && mean.every(Number.isFinite), 'normalize', 'a list of means', mean);
    check(Array.isArray(std) && std.every((each) => each > 0), 'normalize', 'a list of positive std', std);
    return { kind: 'normalize', mean, std };
  },
};

function sizeOf(name: string, size: number | Pair): Pair {
  const pair = typeof size === 'number' ? ([size, size] as const) : size;
  const isValid = pair?.length === 2 && pair.every((edge) => Number.isInteger(edge) && edge > 0);
  check(isValid, name, 'a positive integer or [height, width]', size);
  return pair;
}

function check(isValid: boolean, name: string, expected: string, actual: unknown): void {
  if (!isValid) throw new ProgramError('badOption', `transforms.${name} needs ${expected}, not ${textOf(actual)}`);
}
