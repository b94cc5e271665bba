import{c as o}from"/assets/chunk-GHE4B252.js";import"/assets/chunk-VAH2FCQ2.js";import"/assets/chunk-NT6NULHV.js";export{o as SourceDialog};
