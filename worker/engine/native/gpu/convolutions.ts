import type { Algorithm, ConvolutionChoices } from '../../convolutions.ts';
import type { ImageFormat } from '../../formats.ts';
import type { Addon, Context } from '../../install/addon-api.ts';
import type { KernelCall } from '../../kernel-call.ts';
import { encodeConvolutionCall } from '../convolution.ts';
import { attempt } from '../errors.ts';
import type { Ops } from '../ops.ts';

/** The cuDNN layouts and algorithms available on this GPU. */
export class GpuConvolutions implements ConvolutionChoices {
  readonly imageFormats: readonly ImageFormat[];
  readonly #addon: Addon;
  readonly #context: Context;
  readonly #ops: Ops;

  constructor(addon: Addon, context: Context, ops: Ops, imageFormats: readonly ImageFormat[]) {
    this.#addon = addon;
    this.#context = context;
    this.#ops = ops;
    this.imageFormats = imageFormats;
  }

  get convolver(): string {
    return attempt('convolver', () => this.#addon.convolver(this.#context));
  }

  algorithms(call: KernelCall, shapes: (tensor: number) => { shape: readonly number[] }): readonly Algorithm[] {
    const shapeOf = (name: string) => shapes(call.inputs[name] as number).shape;
    const numbers = encodeConvolutionCall(call.kernel, shapeOf, call.attrs);
    return numbers === undefined ? [] : attempt(call.kernel, () => this.#ops.algorithms(numbers));
  }
}
