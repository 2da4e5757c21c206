import type { Tensor } from '@tensorflow/tfjs-core';
import type { layers } from '@tensorflow/tfjs-layers';

export type Tensors = Tensor | Tensor[];

export interface CallOptions {
  training?: boolean | null | undefined;
  mask?: Tensors | null | undefined;
}

export type Call = (inputs: Tensors, options: CallOptions) => Tensors;

export interface LayerCall {
  layer: layers.Layer;
  inputs: Tensors;
  options: CallOptions;
}
