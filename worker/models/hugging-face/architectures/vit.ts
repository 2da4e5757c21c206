import { z } from 'zod';
import { applyLayers, classTokenPooling } from '../../../program/layers.ts';
import { defineArchitecture, only, probability, size } from './architecture.ts';
import { encoderConfig } from './bert.ts';

const savedNames = {
  'vit.layers': 'vit.encoder.layer',
  q_proj: 'attention.query',
  k_proj: 'attention.key',
  v_proj: 'attention.value',
  o_proj: 'output.dense',
  'mlp.fc1': 'intermediate.dense',
  'mlp.fc2': 'output.dense',
};

/** The Vision Transformer (Dosovitskiy et al., 2020). */
defineArchitecture({
  modelType: 'vit',
  classes: { classifier: 'ViTForImageClassification' },
  config: z.object({
    image_size: size.max(4096).default(224),
    patch_size: size.max(4096).default(16),
    num_channels: size.max(4096).default(3),
    ...encoderConfig,
    hidden_dropout_prob: probability.default(0),
    attention_probs_dropout_prob: probability.default(0),
    qkv_bias: only(true),
  }),
  unusedSettings: /^(encoder_stride|pooler_\w+)$/,
  otherHeads: /^(vit\.)?(classifier\.|decoder\.|pooler\.|embeddings\.mask_token$)/,
  // transformers 5 renamed ViT's modules, but its weight files still use the old names. Map new names to old names.
  savedKey: (name) => Object.entries(savedNames).reduce((key, [module, saved]) => key.replace(module, saved), name),

  build(nn, config, task) {
    const { image_size, patch_size, hidden_size, layer_norm_eps: epsilon, hidden_dropout_prob: dropout } = config;
    const inputs = nn.tf.input({ name: 'pixel_values', shape: [image_size, image_size, config.num_channels] });
    const patches = { filters: hidden_size, kernelSize: patch_size, strides: patch_size };
    let x = applyLayers(
      inputs,
      nn.conv2d('vit.embeddings.patch_embeddings.projection', patches),
      nn.tf.layers.reshape({ targetShape: [Math.floor(image_size / patch_size) ** 2, hidden_size] }),
      nn.classToken('vit.embeddings.cls_token'),
      nn.positionEmbedding('vit.embeddings.position_embeddings'),
      nn.dropout(dropout),
    );
    for (let layer = 0; layer < config.num_hidden_layers; layer++) {
      const at = `vit.layers.${layer}`;
      const attention = nn.attention(`${at}.attention`, {
        projections: { q: 'q_proj', k: 'k_proj', v: 'v_proj', output: 'o_proj' },
        numHeads: config.num_attention_heads,
        headDim: hidden_size / config.num_attention_heads,
        dropout: config.attention_probs_dropout_prob,
      });
      x = nn.residual(x, nn.layerNorm(`${at}.layernorm_before`, epsilon), attention, nn.dropout(dropout));
      x = nn.residual(
        x,
        nn.layerNorm(`${at}.layernorm_after`, epsilon),
        nn.linear(`${at}.mlp.fc1`, config.intermediate_size),
        nn.activation(config.hidden_act),
        nn.linear(`${at}.mlp.fc2`, hidden_size),
        nn.dropout(dropout),
      );
    }
    const hiddenStates = applyLayers(x, nn.layerNorm('vit.layernorm', epsilon));
    const classifierHead = (numLabels: number) => [classTokenPooling(), nn.head('classifier', numLabels)];
    return task.withHead({ inputs, hiddenStates, classifierHead });
  },
});
