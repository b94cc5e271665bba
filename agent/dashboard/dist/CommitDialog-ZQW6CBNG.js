import{d as o}from"/assets/chunk-7G3WYI72.js";import"/assets/chunk-DO65KCDZ.js";import"/assets/chunk-PS2FHSIE.js";import"/assets/chunk-TP5UBG2G.js";export{o as CommitDialog};
