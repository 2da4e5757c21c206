import { z } from 'zod';
import { smallStateBytes, totalBytes } from '../../../checkpoint/state-buffer.ts';
import type { StateTensor } from '../../../graph/saved-model.ts';
import type { TrainedModel } from '../../files/layers-format.ts';

const one = z.tuple([z.literal(1), z.literal(1)]);
const pair = z.tuple([z.int(), z.int()]);
const activation = z.enum(['linear', 'relu']);

/** The layers and options that recognize-digits.js supports, in TensorFlow.js's serialization format. */
const layerSchema = z.discriminatedUnion('class_name', [
  z.object({
    class_name: z.literal('Conv2D'),
    config: z.object({
      padding: z.enum(['same', 'valid']),
      activation,
      strides: one,
      dilation_rate: one,
      data_format: z.literal('channels_last'),
      use_bias: z.literal(true),
    }),
  }),
  z.object({
    class_name: z.literal('MaxPooling2D'),
    config: z
      .object({
        pool_size: pair,
        strides: pair,
        padding: z.literal('valid'),
        data_format: z.literal('channels_last'),
      })
      .refine(({ pool_size: size, strides }) => size.join() === strides.join()),
  }),
  z.object({ class_name: z.literal('Flatten'), config: z.object({}) }),
  z.object({ class_name: z.literal('Dense'), config: z.object({ activation, use_bias: z.literal(true) }) }),
]);

const topologySchema = z.object({
  class_name: z.literal('Sequential'),
  config: z.object({ layers: z.array(layerSchema) }),
});

/** A layer that the HTML report can run in the browser. Weights are base64-encoded little-endian float32. */
export type DigitLayer =
  | { kind: 'convolution'; shape: readonly number[]; padding: string; activation: string; kernel: string; bias: string }
  | { kind: 'maxPooling'; size: readonly number[] }
  | { kind: 'flatten' }
  | { kind: 'dense'; shape: readonly number[]; activation: string; kernel: string; bias: string };

/** Extracts the layers and weights of a digit classifier. Returns undefined if the HTML report cannot run the model. */
export function digitNetwork({ layers, tensors }: TrainedModel): DigitLayer[] | undefined {
  const topology = topologySchema.safeParse(layers.topology);
  if (!topology.success) return undefined;
  const all = layers.weights.flatMap(({ name }) => tensors.get(name) ?? []);
  if (totalBytes(all) > smallStateBytes) return undefined;
  const weights = all.filter((tensor) => 'data' in tensor).values();
  const parameters = () => {
    const kernel = weights.next().value;
    const bias = weights.next().value;
    return { shape: kernel?.shape ?? [], kernel: base64(kernel), bias: base64(bias) };
  };
  return topology.data.config.layers.map((layer): DigitLayer => {
    switch (layer.class_name) {
      case 'Conv2D':
        return {
          kind: 'convolution',
          padding: layer.config.padding,
          activation: layer.config.activation,
          ...parameters(),
        };
      case 'MaxPooling2D':
        return { kind: 'maxPooling', size: layer.config.pool_size };
      case 'Flatten':
        return { kind: 'flatten' };
      case 'Dense':
        return { kind: 'dense', activation: layer.config.activation, ...parameters() };
    }
  });
}

function base64(tensor: StateTensor | undefined): string {
  if (tensor === undefined) throw new RangeError('a layer has no weights');
  const { buffer, byteOffset, byteLength } = tensor.data;
  return Buffer.from(buffer, byteOffset, byteLength).toString('base64');
}
