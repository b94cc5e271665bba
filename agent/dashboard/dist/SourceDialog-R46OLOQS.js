import{c as o}from"/assets/chunk-QAMVEUQE.js";import"/assets/chunk-6JTFPGC3.js";import"/assets/chunk-T663FSXW.js";export{o as SourceDialog};
