// What a filter finds. Each word that is typed must be found, in any order, and whatever its case and accents.
// A word for a state is found only whole, so "down" does not find "downloads".

import { folded } from "./format.js";

// One test for each word, which says whether a list of texts has it.
export function wordTests(typed, states) {
  const words = folded(typed).split(/\s+/).filter(Boolean);
  return words.map((word) => {
    const has = states.includes(word) ? (text) => text.split(/[^\p{L}\p{N}]+/u).includes(word) : (text) => text.includes(word);
    return { word, isIn: (texts) => texts.some((text) => has(folded(text))) };
  });
}
