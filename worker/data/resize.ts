/** A row-major, channels-last image. */
export interface Pixels {
  width: number;
  height: number;
  channels: number;
  data: ArrayLike<number>;
}

/** Filter taps of one output pixel along one axis: the weights of consecutive source pixels, starting at `first`. */
interface Taps {
  first: number;
  weights: Float32Array;
}

/**
 * Bilinear resize with antialiasing: when downscaling, each output pixel averages all source pixels that it covers.
 * Matches Pillow's `bilinear` and tf.image.resize with antialias.
 */
export function resize(image: Pixels, width: number, height: number): Float32Array {
  const { channels } = image;
  const across = filterTaps(image.width, width);
  const rows = new Float32Array(image.height * width * channels);
  for (let y = 0, to = 0; y < image.height; y++) {
    for (const { first, weights } of across) {
      for (let channel = 0; channel < channels; channel++, to++) {
        let from = (y * image.width + first) * channels + channel;
        let sum = 0;
        for (let at = 0; at < weights.length; at++, from += channels) {
          sum += (weights[at] as number) * (image.data[from] as number);
        }
        rows[to] = sum;
      }
    }
  }
  const line = width * channels;
  const resized = new Float32Array(height * line);
  filterTaps(image.height, height).forEach(({ first, weights }, y) => {
    weights.forEach((weight, at) => {
      const from = (first + at) * line;
      for (let i = 0; i < line; i++)
        resized[y * line + i] = (resized[y * line + i] as number) + weight * (rows[from + i] as number);
    });
  });
  return resized;
}

/** A triangle filter centered on each output pixel, normalized to sum to 1. */
function filterTaps(before: number, after: number): Taps[] {
  const scale = before / after;
  const reach = Math.max(1, scale);
  return Array.from({ length: after }, (_, at) => {
    const middle = (at + 0.5) * scale;
    const first = Math.max(0, Math.floor(middle - reach + 0.5));
    const end = Math.min(before, Math.floor(middle + reach + 0.5));
    const weights = Float32Array.from({ length: end - first }, (_, i) =>
      Math.max(0, 1 - Math.abs(first + i + 0.5 - middle) / reach),
    );
    const sum = weights.reduce((total, weight) => total + weight, 0);
    return { first, weights: weights.map((weight) => weight / sum) };
  });
}
