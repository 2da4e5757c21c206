import * as library from '@huggingface/jinja';

/** The package's declarations use imports without extensions, which do not resolve under `nodenext`. */
interface Jinja {
  Template: new (source: string) => { parsed: unknown };
  Environment: new (parent?: unknown) => Scope;
  Interpreter: new (
    environment: unknown,
  ) => {
    run(program: unknown): { value: string };
    evaluate(node: Node | undefined, environment: unknown): Value;
    renderFor(node: Node, environment: unknown): string;
    renderBlock(body: Node[], environment: unknown): string;
    applyFilter(operand: Value, filter: Node, environment: unknown): Value;
  };
}
interface Scope {
  set(name: string, value: unknown): Value;
  setVariable(name: string, value: Value): void;
  lookupVariable(name: string): Value;
  tests: Map<unknown, (operand: Value) => boolean>;
}
interface Node
  extends Partial<Record<'left' | 'right' | 'operator' | 'object' | 'property' | 'operand' | 'test', Node>> {
  computed?: boolean;
  negate?: boolean;
  /** The result of {@link compile}. */
  run?: Run;
  type: string;
  value?: unknown;
  callee?: { value?: unknown; object?: Node; property?: Node };
  args?: Node[];
  body?: Node[];
}
interface Value {
  type: string;
  value?: { length?: number } | null;
  __bool__(): Value;
  /** Of `loop`, whose `value` is a Map that the library builds anew in each iteration. */
  iteration?: number;
  length?: number;
}
const { Template, Environment, Interpreter } = library as unknown as Jinja;

/** The limit of Jinja's own sandbox. */
const maxRange = 100_000;
const maxEvaluations = 10_000_000;
const maxStringLength = 1 << 25;

const loopBodies = new WeakSet<Node[]>();
/** A chat is rendered once for each of its turns, so its messages and tools are converted and serialized only once. */
const [converted, serialized] = [new WeakMap<object, Value>(), new WeakMap<Value, Value>()];

/** A template comes with a model, and may be a stranger's. This also corrects where the library differs from Jinja2. */
class BoundedInterpreter extends Interpreter {
  #evaluations = 0;

  override evaluate(node: Node | undefined, environment: unknown): Value {
    this.count();
    return node === undefined
      ? super.evaluate(node, environment)
      : (node.run ??= compile(node))(this, environment as Scope);
  }

  count(): void {
    if (++this.#evaluations > maxEvaluations) throw new RangeError(`it takes more than ${maxEvaluations} steps`);
  }

  checked(result: Value): Value {
    if ((result.value?.length ?? 0) > (Array.isArray(result.value) ? maxRange : maxStringLength))
      throw new RangeError('it builds a value that is too large');
    return result;
  }

  interpret(node: Node, environment: unknown): Value {
    return this.checked(this.#strip(node, environment) ?? super.evaluate(node, environment));
  }

  override renderFor(node: Node, environment: unknown): string {
    loopBodies.add(node.body!);
    return super.renderFor(node, environment);
  }

  /** In the library, an iteration would see the variables of the one before, such as another turn's reasoning. */
  override renderBlock(body: Node[], environment: unknown): string {
    return super.renderBlock(body, loopBodies.has(body) ? new Environment(environment) : environment);
  }

  override applyFilter(operand: Value, filter: Node, environment: unknown): Value {
    if (filter.value === 'tojson' && operand.value instanceof Map) {
      if (!serialized.has(operand)) serialized.set(operand, super.applyFilter(operand, filter, environment));
      return serialized.get(operand)!;
    }
    if (filter.value === 'string' && !/String|Undefined/.test(operand.type)) return convert(this.#repr(operand));
    // The library lacks this filter, which Qwen3-Coder's template has.
    if (filter.callee?.value !== 'reject' || filter.args?.[0]?.value !== 'in')
      return super.applyFilter(operand, filter, environment);
    const excluded = new Set((this.evaluate(filter.args[1], environment).value as Value[]).map(({ value }) => value));
    const kept = (operand.value as Value[]).filter(({ value }) => !excluded.has(value));
    return like(operand, kept);
  }

  /** Like Python's, in which Qwen3.5 writes arguments and SmolLM3 tools. The library gives JSON or an error. */
  #repr({ value }: { value?: unknown }): string {
    this.count();
    if (Array.isArray(value)) return `[${value.map((each) => this.#repr(each)).join(', ')}]`;
    const entry = ([key, each]: [string, Value]) => `${this.#repr(convert(key))}: ${this.#repr(each)}`;
    if (value instanceof Map) return `{${Array.from(value, entry).join(', ')}}`;
    if (typeof value === 'number') return String(value);
    if (typeof value !== 'string') return value === true ? 'True' : value === false ? 'False' : 'None';
    const escaped = JSON.stringify(value).slice(1, -1).replaceAll('\\"', '"');
    return value.includes("'") && !value.includes('"') ? `"${escaped}"` : `'${escaped.replaceAll("'", "\\'")}'`;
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
    return like(receiver, text.slice(start, end));
  }
}

/** The library does not export the classes of its values. */
const like = (model: Value, value: unknown) => new (model.constructor as new (value: unknown) => Value)(value);
const emptyList = new Environment().set('list', []);

const [no, yes, zero] = [convert(false), convert(true), convert(0)];

type Run = (interpreter: BoundedInterpreter, scope: Scope) => Value;
/** Lets the library finish an expression whose operands have been evaluated. */
const known = (value: Value): Node => ({ type: '', run: () => value });

/** A chat takes a number of evaluations that is quadratic in its length, so the common ones bypass the library. */
function compile(node: Node): Run {
  const interpret: Run = (interpreter, scope) => interpreter.interpret(node, scope);
  const { type, operator, property, computed } = node;
  const name = String((operator ?? property ?? node.test ?? node).value);
  switch (type) {
    case 'StringLiteral':
    case 'IntegerLiteral':
      return known(convert(node.value)).run!;
    case 'Identifier':
      return (_, scope) => scope.lookupVariable(name);
    case 'TestExpression': {
      const [operand, test, negate] = [node.operand, globalScope.tests.get(name), node.negate === true];
      return test
        ? (interpreter, scope) => (test(interpreter.evaluate(operand, scope)) === negate ? no : yes)
        : interpret;
    }
    case 'MemberExpression': {
      if (property!.type !== (computed ? 'StringLiteral' : 'Identifier')) return interpret;
      const run = compile(node.object!);
      return (interpreter, scope) => {
        interpreter.count();
        const object = run(interpreter, scope);
        const { iteration } = object;
        if (iteration !== undefined && name === 'index0') return like(zero, iteration);
        if (iteration !== undefined && (name === 'first' || name === 'last'))
          return iteration === (name === 'first' ? 0 : object.length! - 1) ? yes : no;
        const found = object.value instanceof Map ? (object.value.get(name) as Value | undefined) : undefined;
        return found ?? interpreter.interpret({ type, computed, property, object: known(object) } as Node, scope);
      };
    }
    case 'BinaryExpression': {
      if (!['and', 'or', '==', '!=', '+'].includes(name)) return interpret;
      const [left, right] = [compile(node.left!), compile(node.right!)];
      return (interpreter, scope) => {
        interpreter.count();
        const a = left(interpreter, scope);
        if (name === 'and' || name === 'or')
          return Boolean(a.__bool__().value) === (name === 'and') ? right(interpreter, scope) : a;
        const b = right(interpreter, scope);
        if (typeof a.value !== 'string' || typeof b.value !== 'string')
          return interpreter.interpret({ type, operator, left: known(a), right: known(b) } as Node, scope);
        if (name === '+') return interpreter.checked(like(a, a.value + b.value));
        return (a.value === b.value) === (name === '==') ? yes : no;
      };
    }
    default:
      return interpret;
  }
}

function convert(value: unknown): Value {
  if (Array.isArray(value)) return like(emptyList, value.map(convert));
  if (Object(value) !== value) return new Environment().set('value', value);
  if (!converted.has(value as object)) converted.set(value as object, new Environment().set('value', value));
  return converted.get(value as object)!;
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

const globalScope = new Environment();
for (const [name, value] of Object.entries(globals)) globalScope.set(name, value);

export type Render = (variables: Readonly<Record<string, unknown>>) => string;

/**
 * Parses a template with the settings and globals of transformers. Both it and its result throw on errors. An object
 * must not change once it has been rendered.
 */
export function compileJinja(source: string): Render {
  const { parsed } = new Template(source.replaceAll(/\r\n?/g, '\n'));
  return (variables) => {
    const environment = new Environment(globalScope);
    for (const [name, value] of Object.entries(variables))
      if (!Object.hasOwn(globals, name)) environment.setVariable(name, convert(value));
    return new BoundedInterpreter(environment).run(parsed).value;
  };
}
