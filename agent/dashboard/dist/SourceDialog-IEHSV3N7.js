import{c as o}from"/assets/chunk-AYEJLIWT.js";import"/assets/chunk-4DC4QI7N.js";import"/assets/chunk-T7ZMC6VY.js";export{o as SourceDialog};
