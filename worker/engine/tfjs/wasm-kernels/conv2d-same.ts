import { convWindow } from '../../window.ts';
import { call, input, type Kernel } from '../kernel.ts';

/**
 * Works around a stock kernel bug: SAME padding with a stride larger than the filter returns zeros. The equivalent
 * explicit padding works.
 */
export function convolution(kernel: string, depthwise: boolean): Kernel {
  return (context, inputs, attrs) => {
    if (attrs['pad'] !== 'same') return call(context, kernel, inputs, attrs);
    const window = convWindow(input(inputs, 'x').shape, input(inputs, 'filter').shape, attrs, depthwise);
    const fits = window.strideHeight <= window.filterHeight && window.strideWidth <= window.filterWidth;
    const { top, bottom, left, right } = window.padInfo;
    const pad = fits
      ? 'same'
      : [
          [0, 0],
          [top, bottom],
          [left, right],
          [0, 0],
        ];
    return call(context, kernel, inputs, { ...attrs, pad });
  };
}
