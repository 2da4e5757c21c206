import type { ElementType, TensorType } from '../../../computation.ts';
import { roundToHalves, widenBfloat16 } from '../../../host-kernels.ts';
import { elementsOf } from '../../../tensor.ts';
import type { BufferId, Executable, PjrtClient } from '../../pjrt/client.ts';
import { interpret } from './triton-interpreter.ts';

/** A Triton call in a module's `@main`. */
interface Call {
  text: string;
  programs: number;
  operands: TensorType[];
  result: TensorType;
  /** Computes the call's operands from the module's parameters and the results of earlier calls. */
  operandsExecutable: Executable;
}

const callPattern =
  /^(%v\d+) = "stablehlo.custom_call"\((.*?)\).* grid_x = (\d+).* ir = (".*?")\}.* : \((.*)\) -> \((.*)\)$/;

function typeOf(text: string): TensorType {
  const parts = text.slice('tensor<'.length, -1).split('x');
  return { type: parts.pop() as ElementType, shape: parts.map(Number) };
}

/**
 * Makes XLA for CPUs look like a GPU with the given compute capability. Each Triton call outside of a loop runs in the
 * interpreter, and XLA runs the ops around it.
 * @param edit changes the text of each kernel
 */
export function interpretingClient(
  cpu: PjrtClient,
  computeCapability: number,
  edit = (kernel: string) => kernel,
): PjrtClient {
  const callsOf = new WeakMap<Executable, Call[]>();
  const compileOnCpu = (text: string) => cpu.compileSync(text, { xla_backend_optimization_level: 0 });

  const compileSync = (text: string) => {
    const [, header, ...lines] = text.split('\n');
    const [, signature, resultTypes] = /@main\((.*)\) -> \((.*)\) \{$/.exec(header!)!;
    const parameters = [signature!];
    const body: string[] = [];
    const moduleOf = (types: string, rest: string[]) =>
      [`module {\nfunc.func public @main(${parameters.join(', ')}) -> (${types}) {`, ...rest].join('\n');
    const calls: Call[] = [];
    for (const line of lines) {
      const [, name, operands, programs, kernel, types, resultType] = callPattern.exec(line) ?? [];
      if (name === undefined) {
        body.push(line);
        continue;
      }
      const upToCall = moduleOf(types!, [...body, `return ${operands} : ${types}`, '}}']);
      calls.push({
        text: edit(JSON.parse(kernel!) as string),
        programs: Number(programs),
        operands: types!.split(', ').map(typeOf),
        result: typeOf(resultType!),
        operandsExecutable: compileOnCpu(upToCall.replace(/ \{tf.aliasing_output.*?\}/g, '')),
      });
      parameters.push(`${name}: ${resultType}`);
    }
    const executable = { ...compileOnCpu(moduleOf(resultTypes!, body)) };
    callsOf.set(executable, calls);
    return executable;
  };

  const take = (buffer: BufferId, { shape, type }: TensorType) => {
    const data = new (type === 'bf16' ? Uint16Array : Int32Array)(elementsOf(shape));
    cpu.wait(cpu.download(buffer, data));
    cpu.destroy(buffer);
    return data instanceof Uint16Array ? widenBfloat16(data).slice() : data;
  };

  const execute = (executable: Executable, given: readonly BufferId[]) => {
    const parameters = [...given];
    for (const { text, programs, operands, result, operandsExecutable } of callsOf.get(executable)!) {
      const data = cpu.execute(operandsExecutable, parameters).map((buffer, at) => take(buffer, operands[at]!));
      const values = interpret(text, programs, data, elementsOf(result.shape));
      parameters.push(cpu.upload(roundToHalves(values, 'bfloat16'), result));
    }
    const results = cpu.execute(executable, parameters);
    for (const buffer of parameters.slice(given.length)) cpu.destroy(buffer);
    return results;
  };

  const compile = async (text: string) => compileSync(text);
  const changes: Partial<PjrtClient> = { platform: 'cuda', computeCapability, compile, compileSync, execute };
  return new Proxy(cpu, {
    get: (_, name: keyof PjrtClient) => {
      const value: unknown = changes[name] ?? Reflect.get(cpu, name);
      return typeof value === 'function' ? value.bind(cpu) : value;
    },
  });
}
