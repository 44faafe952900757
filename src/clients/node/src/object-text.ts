// Finds objects that a key or a tag of `wrap` has converted to text. They all give the same text, so their calls would
// share one cached value.

import { invalid } from "./options.js";

/** The default text of an object, such as `[object Object]` or `[object Promise]`, also if it is escaped for a URL. */
const OBJECT_TEXT = /(?:\[|%5B)object(?:[ +_-]|%20)((?:[\w .+-]|%20)+)(?:\]|%5D)/gi;

/** Throws a `TypeError` that names the argument, unless the text is only data, such as a part of a URL. */
export function refuseObjectText(kind: "key" | "tag", text: string, receiver: unknown, args: unknown[]): void {
  for (const [written, name] of text.matchAll(OBJECT_TEXT)) {
    const found = `[object ${name}]`;
    if ([written, found].some((form) => contains([...args, receiver], form))) continue;

    const fields = args.map((value, index) => ({ name: `argument ${index + 1}`, value }));
    fields.push({ name: "`this`", value: receiver });
    const field = fields.find(({ value }) => Object.prototype.toString.call(value) === found);
    const source = field ? `${field.name} or an object in it` : "an object";
    throw invalid(kind, text, `a property such as an id in place of ${source}, which has become ${found}`);
  }
}

/** Returns whether a string in a value contains the text. It calls no getter, and ends despite cycles. */
function contains(root: unknown, text: string): boolean {
  // The iteration of a set includes the elements that are added meanwhile.
  const values = new Set([root]);
  for (const value of values) {
    if (typeof value === "string" && value.includes(text)) return true;
    if (typeof value !== "object" || value === null || ArrayBuffer.isView(value)) continue;

    if (value instanceof Map || value instanceof Set) values.add([...value]);
    for (const property of Object.values(Object.getOwnPropertyDescriptors(value))) values.add(property.value);
  }
  return false;
}
