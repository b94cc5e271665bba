import{c as o}from"/assets/chunk-2V7DJHZV.js";import"/assets/chunk-WILPRCG7.js";import"/assets/chunk-CL4ZDIGG.js";export{o as SourceDialog};
