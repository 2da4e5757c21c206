import * as library from '@huggingface/jinja';

/** The package's declarations use imports without extensions, which do not resolve under `nodenext`. */
interface Jinja {
  Template: new (source: string) => { parsed: unknown };
  Environment: new () => { set(name: string, value: unknown): void };
  Interpreter: new (
    environment: unknown,
  ) => {
    run(program: unknown): { value: string };
    evaluate(node: Node | undefined, environment: unknown): Value;
  };
}
interface Node {
  type: string;
  value?: unknown;
  callee?: { object?: Node; property?: Node };
  args?: Node[];
}
interface Value {
  value?: { length?: number } | null;
}
const { Template, Environment, Interpreter } = library as unknown as Jinja;

/** The limit of Jinja's own sandbox. */
const maxRange = 100_000;
const maxEvaluations = 10_000_000;
const maxStringLength = 1 << 25;

/** A template comes with a model, and may be a stranger's. */
class BoundedInterpreter extends Interpreter {
  #evaluations = 0;

  override evaluate(node: Node | undefined, environment: unknown): Value {
    if (++this.#evaluations > maxEvaluations) throw new RangeError(`it takes more than ${maxEvaluations} steps`);
    const result = this.#strip(node, environment) ?? super.evaluate(node, environment);
    if ((result.value?.length ?? 0) > (Array.isArray(result.value) ? maxRange : maxStringLength))
      throw new RangeError('it builds a value that is too large');
    return result;
  }

  /** The library ignores the argument of `strip`, `lstrip` and `rstrip`, and removes all white space. */
  #strip(node: Node | undefined, environment: unknown): Value | undefined {
    const method = node?.callee?.property?.value;
    if (node?.args?.length !== 1 || (method !== 'strip' && method !== 'lstrip' && method !== 'rstrip'))
      return undefined;
    const receiver = this.evaluate(node.callee!.object, environment);
    const [text, characters] = [receiver.value, this.evaluate(node.args[0], environment).value];
    if (typeof text !== 'string' || typeof characters !== 'string') return undefined;
    const stripped = new Set(characters.split(''));
    let [start, end] = [0, text.length];
    if (method !== 'rstrip') while (start < end && stripped.has(text[start]!)) start++;
    if (method !== 'lstrip') while (start < end && stripped.has(text[end - 1]!)) end--;
    return new (receiver.constructor as new (value: string) => Value)(text.slice(start, end));
  }
}

/** With the real date, the tokens would differ between ranks and attempts. Llama 3 has the same default. */
const fixedDate: Record<string, string> = { Y: '2024', m: '07', d: '26', b: 'Jul', B: 'July', H: '00', M: '00' };

const globals = {
  true: true,
  false: false,
  none: null,
  True: true,
  False: false,
  None: null,
  raise_exception: (message: string) => {
    throw new Error(message);
  },
  strftime_now: (format: string) => format.replaceAll(/%(\w)/g, (code, letter: string) => fixedDate[letter] ?? code),
  range: (first: number, second?: number, step = 1) => {
    const [start, stop] = second === undefined ? [0, first] : [first, second];
    const length = Math.ceil((stop - start) / step);
    if (!(length <= maxRange)) throw new RangeError(`it has a range of more than ${maxRange} numbers`);
    return Array.from({ length }, (_, at) => start + at * step);
  },
};

export type Render = (variables: Readonly<Record<string, unknown>>) => string;

/** Parses a template with the settings and globals of transformers. Both it and its result throw on errors. */
export function compileJinja(source: string): Render {
  const { parsed } = new Template(source);
  return (variables) => {
    const environment = new Environment();
    for (const [name, value] of Object.entries({ ...variables, ...globals })) environment.set(name, value);
    return new BoundedInterpreter(environment).run(parsed).value;
  };
}
