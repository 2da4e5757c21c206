import { z } from 'zod';
import { transforms } from '../../data/image/transforms.ts';
import type { Transform } from '../../program/pixels.ts';
import { only, size } from './architectures/architecture.ts';
import { type Json, modelError, unsupportedValues } from './config.ts';

const perChannel = z.array(z.number()).default([0.5]);
const schema = z.object({
  size: z.union([size, z.object({ shortest_edge: size }), z.object({ height: size, width: size })]).optional(),
  crop_pct: z.number().positive().max(1).nullish(),
  do_normalize: z.boolean().default(true),
  image_mean: perChannel,
  image_std: perChannel,
  do_resize: only(true),
  do_rescale: only(true),
  do_center_crop: only(false).nullable(),
  rescale_factor: only(1 / 255),
});

/** Returns the transforms that `ViTImageProcessor` or `ConvNextImageProcessor` applies. Resizing is always bilinear. */
export function imageTransforms(model: string, json: Json, imageSize: number, augment: boolean): Transform[] {
  const { data: config, error } = schema.safeParse(json);
  if (config === undefined) throw modelError(model, ...unsupportedValues('preprocessor_config.json', json, error));
  const edges = typeof config.size === 'object' ? Object.values(config.size) : [config.size ?? imageSize];
  if (edges.some((edge) => edge !== imageSize)) {
    const problem = `size in preprocessor_config.json is ${edges.join(' × ')}, but image_size is ${imageSize}`;
    throw modelError(model, `${problem}; set config: { image_size: ${edges[0]} }`);
  }
  const normalize = config.do_normalize ? [transforms.normalize(config.image_mean, config.image_std)] : [];
  if (augment) return [transforms.randomResizedCrop(imageSize), transforms.randomHorizontalFlip(), ...normalize];
  const cropShare = isConvNext(json) ? (config.crop_pct ?? 224 / 256) : undefined;
  if (cropShare === undefined || imageSize >= 384) return [transforms.resize([imageSize, imageSize]), ...normalize];
  return [transforms.resize(Math.floor(imageSize / cropShare)), transforms.centerCrop(imageSize), ...normalize];
}

/** Only `ConvNextImageProcessor` crops. A file without the name of its class is judged by its settings. */
function isConvNext(json: Json): boolean {
  const className = json['image_processor_type'] ?? json['feature_extractor_type'];
  return typeof className === 'string' ? className.startsWith('ConvNext') : Boolean(json['crop_pct']);
}

/** The number of bilinear interpolation in Pillow's `Resampling`. */
const bilinear = 2;

/** Returns a preprocessor_config.json that resizes as training did, even if the base model's processor is bicubic. */
export function exportedProcessor(json: Json, imageSize: number): string {
  const size =
    json['size'] ?? (isConvNext(json) ? { shortest_edge: imageSize } : { height: imageSize, width: imageSize });
  return `${JSON.stringify({ ...json, size, resample: bilinear }, null, 2)}\n`;
}
