// Finds objects and functions that a key or a tag of `wrap` has converted to text. All objects give the same text, and so
// do all closures of one function, so their calls would share one cached value.

import { invalid } from "./options.js";

/** The default text of an object, such as `[object Object]` or `[object Promise]`, also if it is escaped for a URL. */
const OBJECT_TEXT = /(?:\[|%5B)object(?:[ +_-]|%20)((?:[\w .+-]|%20)+)(?:\]|%5D)/gi;
/** A part of every function's source text. Most keys lack it, and so need no search. */
const FUNCTION_TEXT = /=>|\)\s*\{|%3D%3E|\)(?:%20)*%7B/;

/** Throws a `TypeError` that names the argument, unless the text is only data, such as a part of a URL. */
export function refuseObjectText(kind: "key" | "tag", text: string, receiver: unknown, args: unknown[]): void {
  const roots = [...args, receiver];
  const nameOf = (index: number): string => (index < args.length ? `argument ${index + 1}` : "`this`");
  const isData = (form: string): boolean => some(roots, (value) => typeof value === "string" && value.includes(form));

  for (const [written, name] of text.matchAll(OBJECT_TEXT)) {
    const found = `[object ${name}]`;
    if ([written, found].some(isData)) continue;

    const index = roots.findIndex((value) => Object.prototype.toString.call(value) === found);
    const source = index < 0 ? "an object" : `${nameOf(index)} or an object in it`;
    throw invalid(kind, text, `a property such as an id in place of ${source}, which has become ${found}`);
  }

  if (!FUNCTION_TEXT.test(text)) return;
  const index = roots.findIndex((root) => some(root, (value) => hasSourceIn(text, value, isData)));
  if (index >= 0) throw invalid(kind, text, `a result in place of a function of ${nameOf(index)}, which has become its source`);
}

/** Returns whether a value is a function, or has one as a method, whose source text is part of the text. */
function hasSourceIn(text: string, value: unknown, isData: (form: string) => boolean): boolean {
  const prototype: unknown = typeof value === "object" && value !== null && Object.getPrototypeOf(value);
  const methods = prototype ? Object.values(Object.getOwnPropertyDescriptors(prototype)).map((method) => method.value) : [];

  return [value, ...methods].some((candidate: unknown) => {
    if (typeof candidate !== "function") return false;
    const source = Function.prototype.toString.call(candidate);
    return (text.includes(source) || text.includes(encodeURIComponent(source))) && !isData(source);
  });
}

/** Returns whether a value or anything in it passes the test. It calls no getter, and ends despite cycles. */
function some(root: unknown, passes: (value: unknown) => boolean): boolean {
  // The iteration of a set includes the elements that are added meanwhile.
  const values = new Set([root]);
  for (const value of values) {
    if (passes(value)) return true;
    if (typeof value !== "object" || value === null || ArrayBuffer.isView(value)) continue;

    if (value instanceof Map || value instanceof Set) values.add([...value]);
    for (const property of Object.values(Object.getOwnPropertyDescriptors(value))) values.add(property.value);
  }
  return false;
}
