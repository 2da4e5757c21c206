import { z } from 'zod';
import { applyLayers, type Layer, type SymbolicTensor } from '../../../program/layers.ts';
import { defineArchitecture, only, size } from './architecture.ts';
import type { Modules } from './modules.ts';

const schema = z
  .object({
    // transformers has no image_size for ResNet. It is needed here, because compiled graphs have static shapes.
    image_size: size.max(4096).default(224),
    num_channels: size.max(4096).default(3),
    embedding_size: size.max(8192).default(64),
    hidden_sizes: z.array(size.max(8192)).max(8).default([256, 512, 1024, 2048]),
    depths: z
      .array(size)
      .max(8)
      .refine((depths) => depths.reduce((sum, each) => sum + each, 0) <= 256, 'too many blocks')
      .default([3, 4, 6, 3]),
    layer_type: z.enum(['basic', 'bottleneck']).default('bottleneck'),
    downsample_in_first_stage: z.boolean().default(false),
    downsample_in_bottleneck: only(false),
    hidden_act: only('relu'),
  })
  .refine(({ depths, hidden_sizes }) => depths.length === hidden_sizes.length, {
    path: ['depths'],
    error: 'expected the length of hidden_sizes',
  });

/** ResNet v1.5 (He et al., 2015). */
defineArchitecture({
  modelType: 'resnet',
  classes: { classifier: 'ResNetForImageClassification' },
  config: schema,
  unusedSettings: /^(out_features|out_indices|stage_names)$/,
  otherHeads: /^classifier\./,
  loraTargets: [],

  build(nn, config, task) {
    const { layers } = nn.tf;
    const { image_size, layer_type: type } = config;
    const inputs = nn.tf.input({ name: 'pixel_values', shape: [image_size, image_size, config.num_channels] });
    let x = applyLayers(
      inputs,
      ...convLayer(nn, 'resnet.embedder.embedder', [config.embedding_size, 7, 2]),
      layers.reLU(),
      // PyTorch's max pooling pads with −∞. Padding with 0 is equivalent here, because a ReLU's output is at least 0.
      layers.zeroPadding2d({ padding: 1 }),
      layers.maxPooling2d({ poolSize: 3, strides: 2 }),
    );
    for (const [stage, channels] of config.hidden_sizes.entries()) {
      for (let block = 0; block < (config.depths[stage] as number); block++) {
        const strides = block === 0 && (stage > 0 || config.downsample_in_first_stage) ? 2 : 1;
        x = residualBlock(nn, `resnet.encoder.stages.${stage}.layers.${block}`, x, { type, channels, strides });
      }
    }
    const classifierHead = (numLabels: number) => [
      layers.globalAveragePooling2d({}),
      nn.head('classifier.1', numLabels),
    ];
    return task.withHead({ inputs, hiddenStates: x, classifierHead });
  },
});

type Convolution = [filters: number, kernelSize: number, strides: number];

interface Block {
  type: 'basic' | 'bottleneck';
  channels: number;
  strides: number;
}

function residualBlock(nn: Modules, at: string, x: SymbolicTensor, { type, channels, strides }: Block): SymbolicTensor {
  const reduced = Math.floor(channels / 4);
  const conv = (index: number, ...sizes: Convolution) => convLayer(nn, `${at}.layer.${index}`, sizes);
  const relu = () => nn.tf.layers.reLU();
  const branch =
    type === 'basic'
      ? [conv(0, channels, 3, strides), relu(), conv(1, channels, 3, 1)]
      : [conv(0, reduced, 1, 1), relu(), conv(1, reduced, 3, strides), relu(), conv(2, channels, 1, 1)];
  const isIdentity = strides === 1 && x.shape.at(-1) === channels;
  const shortcut = isIdentity ? [] : convLayer(nn, `${at}.shortcut`, [channels, 1, strides]);
  return applyLayers(nn.add(applyLayers(x, ...branch.flat()), applyLayers(x, ...shortcut)), relu());
}

function convLayer(nn: Modules, at: string, [filters, kernelSize, strides]: Convolution): Layer[] {
  // Pad strided convolutions explicitly, because 'same' would pad them asymmetrically, unlike PyTorch.
  const isPadded = strides > 1 && kernelSize > 1;
  const options = { padding: isPadded ? 'valid' : 'same', useBias: false, kernelInitializer: 'heNormal' } as const;
  return [
    ...(isPadded ? [nn.tf.layers.zeroPadding2d({ padding: (kernelSize - 1) / 2 })] : []),
    nn.conv2d(`${at}.convolution`, { filters, kernelSize, strides, ...options }),
    nn.batchNorm(`${at}.normalization`),
  ];
}
