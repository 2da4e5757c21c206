export interface SanitizerFindings {
  /** All errors other than leaks, in any library. */
  errors: string[];
  /** Memory leaked by the addon, directly or through XLA. Excludes V8's and XLA's own leaks. */
  leaks: string[];
}

/** A stack frame in the addon. */
const addonFrame = /\bhayate::|\/xla\/addon\/[\w/-]+\.(cc|h):\d/;
/** A stack frame in Node, which keeps some memory for every object that a worker thread has not released. */
const nodes = /\/bin\/node\+0x|\bnapi_/;

/** Reads the reports of AddressSanitizer, LeakSanitizer, UndefinedBehaviorSanitizer and ThreadSanitizer. */
export function findingsOf(report: string): SanitizerFindings {
  // The later stacks of a data race are indented, and stay with its first paragraph.
  const paragraphs = report.split(/\n\s*\n(?! {2}\S)/).map((text) => text.trim());
  return {
    errors: paragraphs.filter((text) =>
      /ERROR: (?!LeakSanitizer)|(WARNING|FATAL): ThreadSanitizer|runtime error: /.test(text),
    ),
    leaks: paragraphs.filter((text) => /^(Direct|Indirect) leak of /.test(text) && isAddonLeak(text)),
  };
}

/** Whether the addon has allocated the memory, directly or through a library other than Node. */
function isAddonLeak(leak: string): boolean {
  const frames = leak.split('\n').filter((line) => /^\s*#\d+ /.test(line));
  const first = frames.findIndex((frame) => addonFrame.test(frame));
  return first >= 0 && !frames.slice(0, first).some((frame) => nodes.test(frame));
}
