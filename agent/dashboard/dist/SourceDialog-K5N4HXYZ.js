import{c as o}from"/assets/chunk-5CKVBRVJ.js";import"/assets/chunk-GG3WPQAX.js";import"/assets/chunk-TGETNIBZ.js";export{o as SourceDialog};
