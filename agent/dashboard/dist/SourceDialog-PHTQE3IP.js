import{c as o}from"/assets/chunk-ZSYNDOPQ.js";import"/assets/chunk-G64SJBET.js";import"/assets/chunk-B4EFRTLR.js";export{o as SourceDialog};
