/** Compiles, checks and times a grouped matmul with each of its tiles. */
import { availableParallelism } from 'node:os';
import type { TensorType } from '../../../worker/engine/computation.ts';
import { roundToHalves, widenBfloat16 } from '../../../worker/engine/host-kernels.ts';
import { generator } from '../../../worker/engine/random.ts';
import { elementsOf } from '../../../worker/engine/tensor.ts';
import { Builder, declaration, type Tensor, typeText } from '../../../worker/engine/xla/lowering/stablehlo/builder.ts';
import { abs, broadcast, gather, reduce, reshape, sub } from '../../../worker/engine/xla/lowering/stablehlo/ops.ts';
import { f32 } from '../../../worker/engine/xla/lowering/stablehlo/types.ts';
import { tritonCall } from '../../../worker/engine/xla/lowering/triton/call.ts';
import type { Tiles } from '../../../worker/engine/xla/lowering/triton/grouped-tiles.ts';
import type { BufferId, Executable, PjrtClient } from '../../../worker/engine/xla/pjrt/client.ts';
import { EngineError } from '../../../worker/errors/engine-error.ts';
import type { Matmul, Routing } from './layer.ts';

export interface Timing {
  tiles: Tiles;
  /** The mean time of a launch in each round. */
  milliseconds: number[];
  /** The largest error of the sampled elements, as a share of the largest of them. */
  error: number;
  /** The largest difference of any element from the result with Hayate's own tiles, as the same share. */
  difference: number;
}

interface Compiled {
  matmul: Matmul;
  variants: { tiles: Tiles; table: number[][]; executable: Executable }[];
  /** Tiles that do not compile for this GPU, usually because they need too much shared memory. */
  refused: Tiles[];
  comparison: Executable;
}

const samples = 1024;
const int32 = (...shape: number[]): TensorType => ({ shape, type: 'i32' });

function compile(client: PjrtClient, types: TensorType[], body: (...given: Tensor[]) => Tensor[]): Promise<Executable> {
  const builder = new Builder();
  const parameters = builder.parameters(types);
  const results = body(...parameters);
  const header = `func.func public @main(${parameters.map(declaration).join(', ')}) -> (${results.map(typeText).join(', ')})`;
  const text = `module @hayate {\n${header} {\n${builder.finish('func.return', results)}\n}\n}\n`;
  return client.compile(text, { xla_gpu_autotune_level: 0 });
}

export async function compileAll(client: PjrtClient, matmuls: Matmul[], routing: Routing): Promise<Compiled[]> {
  const order = int32(routing.flat().length);
  const compileOne = async (matmul: Matmul): Promise<Compiled> => {
    const { operands, result } = matmul;
    const comparison = await compile(client, [result, result, int32(samples)], (actual, own, indices) => [
      f32(gather(reshape(actual, [elementsOf(result.shape)]), [indices])),
      reduce('max', abs(sub(f32(actual), f32(own))), [0, 1]),
    ]);
    const compiled: Compiled = { matmul, variants: [], refused: [], comparison };
    for (const tiles of matmul.tiles) {
      const { kernel, programs, table } = matmul.launchOf(tiles);
      try {
        const types = [order, int32(table.flat().length), ...operands];
        const executable = await compile(client, types, (...given) => [tritonCall(kernel, programs, given, result)]);
        compiled.variants.push({ tiles, table, executable });
      } catch (error) {
        if (!(error instanceof EngineError) || tiles === matmul.tiles[0]) throw error;
        compiled.refused.push(tiles);
      }
    }
    return compiled;
  };
  const all: Compiled[] = [];
  const queue = matmuls.entries();
  const work = async () => {
    for (const [at, matmul] of queue) all[at] = await compileOne(matmul);
  };
  await Promise.all(Array.from({ length: availableParallelism() }, work));
  return all;
}

/**
 * The operands repeat their random numbers, because drawing 400 million takes long. A prime keeps the rows distinct.
 */
const period = 1_000_003;

export class Bench {
  readonly #client: PjrtClient;
  readonly #order: BufferId;
  readonly #filler: Executable;
  readonly #zero: BufferId;
  /** One period for each operand. */
  readonly #halves: Uint16Array[];
  readonly #floats: Float32Array[];

  /** @param fillerElements see {@link #getAhead} */
  static async open(client: PjrtClient, routing: Routing, fillerElements: number): Promise<Bench> {
    const filler = await compile(client, [int32()], (value) => [broadcast(value, [fillerElements])]);
    return new Bench(client, routing, filler);
  }

  private constructor(client: PjrtClient, routing: Routing, filler: Executable) {
    const random = generator(1);
    const draw = () => Float32Array.from({ length: period }, () => random() + random() + random() - 1.5);
    this.#client = client;
    this.#order = this.#uploadIntegers(routing.flat());
    this.#filler = filler;
    this.#zero = client.upload(Int32Array.of(0), int32());
    this.#halves = Array.from({ length: 4 }, () => roundToHalves(draw(), 'bfloat16'));
    this.#floats = this.#halves.map((halves) => widenBfloat16(halves));
  }

  /** The tiles take turns in each round, so that a change of the GPU's clock affects all of them. */
  measure({ matmul, variants, comparison }: Compiled, rounds: number, launches: number): Timing[] {
    const client = this.#client;
    const operands = matmul.operands.map((type, at) => this.#uploadRandom(type, at));
    const tables = variants.map(({ table }) => this.#uploadIntegers(table.flat()));
    const launch = (at: number) =>
      client.execute(variants[at]!.executable, [this.#order, tables[at]!, ...operands])[0]!;
    // All results are kept until they are compared, so that none can inherit right values from the memory of another.
    const results = variants.map((_, at) => launch(at));
    const timings = this.#check(matmul, comparison, results).map((errors, at): Timing => {
      return { tiles: variants[at]!.tiles, milliseconds: [], ...errors };
    });
    for (const result of results) client.destroy(result);
    for (let round = 0; round < rounds; round++) {
      for (const [at, { milliseconds }] of timings.entries()) {
        this.#getAhead();
        const from = client.mark();
        for (let count = 0; count < launches; count++) client.destroy(launch(at));
        const to = client.mark();
        client.synchronize();
        milliseconds.push(client.between(from, to) / launches);
        client.clearMarks();
      }
    }
    for (const buffer of [...operands, ...tables]) client.destroy(buffer);
    return timings;
  }

  /** Keeps the GPU busy while the host enqueues the timed launches. A thin kernel is about as short as its launch. */
  #getAhead(): void {
    for (let count = 0; count < 8; count++) this.#client.destroy(this.#client.execute(this.#filler, [this.#zero])[0]!);
  }

  #check(matmul: Matmul, comparison: Executable, results: BufferId[]): Pick<Timing, 'error' | 'difference'>[] {
    const random = generator(2);
    const indices = Array.from({ length: samples }, () => Math.floor(random() * elementsOf(matmul.result.shape)));
    const expected = indices.map((at) => matmul.elementAt(at, (operand, i) => this.#floats[operand]![i % period]!));
    const largest = Math.max(...expected.map(Math.abs));
    const uploaded = this.#uploadIntegers(indices);
    const errors = results.map((result) => {
      const [sampled, difference] = this.#client.execute(comparison, [result, results[0]!, uploaded]);
      const error = Math.max(...this.#take(sampled!, samples).map((value, at) => Math.abs(value - expected[at]!)));
      return { error: error / largest, difference: this.#take(difference!, 1)[0]! / largest };
    });
    this.#client.destroy(uploaded);
    return errors;
  }

  #uploadIntegers(values: readonly number[]): BufferId {
    return this.#client.upload(Int32Array.from(values), int32(values.length));
  }

  #uploadRandom(type: TensorType, operand: number): BufferId {
    const data = new Uint16Array(elementsOf(type.shape));
    for (let at = 0; at < data.length; at += period) data.set(this.#halves[operand]!.subarray(0, data.length - at), at);
    return this.#client.upload(data, type);
  }

  #take(buffer: BufferId, length: number): Float32Array {
    const data = new Float32Array(length);
    this.#client.wait(this.#client.download(buffer, data));
    this.#client.destroy(buffer);
    return data;
  }
}
