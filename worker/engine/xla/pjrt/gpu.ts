import { architectureProblem, limitProblem, multipleGpusMessage } from '../../../install/cuda/gpu-support.ts';
import type { GpuProperties, NativeClient, XlaAddon } from '../../../install/xla/addon-api.ts';
import { encodeCompileOptions } from './addon-client.ts';

/** Describes the single visible GPU. Throws if the driver, the GPU or the memory limit is unsuitable. */
export function inspectGpu(
  driver: Pick<XlaAddon, 'driverVersion' | 'gpuCount' | 'gpuProperties'>,
  limitMib: number | undefined,
): GpuProperties {
  const version = driverVersion(driver);
  if (version < 13_000) {
    const supported = `${Math.floor(version / 1000)}.${(version % 1000) / 10}`;
    throw new Error(`the NVIDIA driver supports CUDA ${supported}, but CUDA 13 is required; update it to 580 or newer`);
  }
  const count = driver.gpuCount();
  if (count > 1) throw new Error(multipleGpusMessage(count));
  const gpu = driver.gpuProperties();
  const problem = architectureProblem(gpu) ?? limitProblem(limitMib, gpu);
  if (problem !== undefined) throw new Error(problem);
  return gpu;
}

function driverVersion(driver: Pick<XlaAddon, 'driverVersion'>): number {
  try {
    return driver.driverVersion();
  } catch (cause) {
    const advice =
      "install driver 580 or newer, and in a container the NVIDIA Container Toolkit; if NVIDIA's runtime is not the node's default, a pod also needs runtimeClassName: nvidia in workers.template.spec";
    throw new Error(`${(cause as Error).message}; ${advice}`, { cause });
  }
}

const streamProbe = `func.func @main(%x: tensor<f32>) -> tensor<f32> {
  %y = stablehlo.custom_call @hayate_stream_probe(%x) {
    api_version = 4 : i32, backend_config = {}, has_side_effect = true
  } : (tensor<f32>) -> tensor<f32>
  return %y : tensor<f32>
}`;

const convolution = `func.func @main(%x: tensor<2x8x8x8xf32>, %filter: tensor<3x3x8x8xf32>) -> tensor<2x6x6x8xf32> {
  %y = "stablehlo.convolution"(%x, %filter) {
    dimension_numbers = #stablehlo.conv<[b, 0, 1, f]x[0, 1, i, o]->[b, 0, 1, f]>,
    feature_group_count = 1 : i64, batch_group_count = 1 : i64
  } : (tensor<2x8x8x8xf32>, tensor<3x3x8x8xf32>) -> tensor<2x6x6x8xf32>
  return %y : tensor<2x6x6x8xf32>
}`;

/** Initializes cuDNN and finds XLA's compute stream, once per process. */
export function warmUpGpu(native: NativeClient): void {
  if (native.hasComputeStream()) return;
  const compile = (text: string) => {
    const id = native.startCompile(text, encodeCompileOptions({}));
    native.finishCompile(id);
    return id;
  };
  // Compiling a convolution initializes cuDNN, so compile a dummy convolution now. If all executables come from the
  // cache, nothing else is compiled. cuDNN would then initialize during CUDA graph capture, which fails.
  native.unload(compile(convolution));
  const probe = compile(streamProbe);
  const input = native.upload(new Uint8Array(4), 'f32', []);
  for (const buffer of [input, native.execute(probe, Float64Array.of(input))]) {
    native.awaitReady(buffer);
    native.destroy(buffer);
  }
  native.adoptProbedStream();
  native.unload(probe);
}
